// Produces and consumes BullMQ jobs and stream entries through every node, for the event `leader-kills`.
// Each line of input starts a round with that many of each. At the end of the input, every
// acknowledged job must complete, and the consumer group must receive every acknowledged entry.
// Usage: node leader-kills.mjs URL...
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";

import { Queue, Worker } from "bullmq";
import Redis from "ioredis";

const PRODUCERS_PER_NODE = 4;
/** The run fails if the consumers make no progress for this long. */
const PATIENCE_MS = 120_000;
/** One job can be interrupted by several kills, and BullMQ's default would then give it up. */
const WORKER = { concurrency: 8, maxStalledCount: 100, lockDuration: 10_000, stalledInterval: 5000 };
const TEMPORARY = /LOADING|TRYAGAIN|UNCONFIRMED|ECONN|EPIPE|Connection is closed|max retries/;

const [jobs, processed] = [new Set(), new Set()];
const [entries, received] = [new Map(), new Map()];
let lastError;

/** Repeats `attempt` until it is acknowledged. Only a failover may make it fail. */
async function retry(attempt) {
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      if (!TEMPORARY.test(error.message)) throw error;
      await sleep(100);
    }
  }
}

function open(url, index) {
  const connection = { url };
  const queue = new Queue("jobs", { connection });
  const work = async (job) => void processed.add(job.id);
  const worker = new Worker("jobs", work, { connection, ...WORKER });
  const [writer, reader] = [new Redis(url), new Redis(url)];
  for (const part of [queue, worker, writer, reader]) part.on("error", (error) => (lastError = error));
  consume(reader, `consumer-${index}`);
  return { queue, writer };
}

async function consume(redis, name) {
  const read = ["GROUP", "group", name, "COUNT", 50, "BLOCK", 500, "STREAMS", "entries", ">"];
  for (;;) {
    const fresh = await retry(() => redis.xreadgroup(...read));
    // An entry whose reply was lost is still pending.
    const [, claimed] = await retry(() => redis.xautoclaim("entries", "group", name, 5000, "0"));
    const batch = [...(fresh?.[0][1] ?? []), ...claimed];
    for (const [id, [, value]] of batch) received.set(id, value);
    if (batch.length > 0) await retry(() => redis.xack("entries", "group", ...batch.map(([id]) => id)));
  }
}

async function round(nodes, count) {
  let next = jobs.size;
  const [halfway, end] = [next + Math.floor(count / 2), next + count];
  async function produce({ queue, writer }) {
    while (next < end) {
      if (next === halfway) console.log("halfway");
      const name = `item-${next++}`;
      await retry(() => queue.add("job", {}, { jobId: name }));
      jobs.add(name);
      const id = await retry(() => writer.xadd("entries", "*", "name", name));
      assert(!entries.has(id), `the id ${id} was assigned twice`);
      entries.set(id, name);
    }
  }
  await Promise.all(nodes.flatMap((node) => Array(PRODUCERS_PER_NODE).fill(node).map(produce)));
  console.log("done");
}

/** Waits until `missing` returns 0, for as long as its result keeps falling. */
async function drain(subject, missing) {
  for (let least = Infinity, due = Infinity; least > 0; await sleep(200)) {
    const count = await retry(missing);
    if (count < least) [least, due] = [count, performance.now() + PATIENCE_MS];
    assert(performance.now() < due, `${count} ${subject}; the last error was: ${lastError}`);
  }
}

const nodes = process.argv.slice(2).map(open);
for await (const line of createInterface(process.stdin)) await round(nodes, Number(line));

const [{ queue, writer }] = nodes;
await drain("jobs are not completed", async () => jobs.size - (await queue.getCompletedCount()));
assert.deepEqual(processed, jobs);
assert.deepEqual(new Set(await retry(() => queue.getRanges(["completed"], 0, -1))), jobs);
await drain("entries are missed", () => [...entries].filter(([id, name]) => received.get(id) !== name).length);
await drain("entries are pending", async () => (await writer.xpending("entries", "group"))[0]);
console.log(`all ${jobs.size} jobs were completed, and all ${entries.size} entries were received`);
process.exit(0);
