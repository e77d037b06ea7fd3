// The recipe "Keep a local copy of a prefix" of the manual, over gRPC.
import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";

import grpc from "@grpc/grpc-js";
import { loadSync } from "@grpc/proto-loader";

const SILENCE_MAX_MS = 15_000;

/** Keeps the map `copy` equal to a namespace of numbers. Rejects if an event repeats. */
export async function follow(copy, { address, protos, token, namespace }) {
  const files = ["ringwood/v1/kv.proto", "ringwood/v1/watch.proto"];
  const definition = loadSync(files, { includeDirs: [protos], longs: String, arrays: true });
  const { KvService, WatchService } = grpc.loadPackageDefinition(definition).ringwood.v1;
  // Each attempt has its own connections, so that the load balancer can choose another node.
  const open = (Service) => new Service(address, grpc.credentials.createSsl(), { "grpc.use_local_subchannel_pool": 1 });
  const metadata = new grpc.Metadata();
  metadata.set("authorization", `Bearer ${token}`);
  const revisions = new Map();
  let cursor;

  async function scan(kv) {
    const pages = await kv.scan({ namespace }, metadata).toArray();
    copy.clear();
    revisions.clear();
    for (const { key, values } of pages.flatMap((page) => page.entries)) copy.set(`${key}`, Number(values[0].data));
    cursor = pages.at(-1).watchCursor;
  }

  function apply({ key, revision, put }) {
    assert(BigInt(revision) > (revisions.get(`${key}`) ?? 0n), `an event of ${key} is repeated or out of order`);
    revisions.set(`${key}`, BigInt(revision));
    if (put) copy.set(`${key}`, Number(put.data));
    else copy.delete(`${key}`);
  }

  async function watch(watches) {
    const stream = watches.watch({ namespace, cursor }, metadata);
    const watchdog = setTimeout(() => stream.cancel(), SILENCE_MAX_MS);
    for await (const message of stream) {
      watchdog.refresh();
      message.events.forEach(apply);
      cursor = message.cursor;
    }
  }

  for (; ; await sleep(500)) {
    const [kv, watches] = [KvService, WatchService].map(open);
    try {
      if (!cursor) await scan(kv);
      await watch(watches);
    } catch (error) {
      if (typeof error.code !== "number") throw error;
      console.error(new Date(), error.message);
      // This is the status of HISTORY_COMPACTED.
      if (error.code === grpc.status.OUT_OF_RANGE) cursor = undefined;
    }
    kv.close();
    watches.close();
  }
}
