// The operations on the data of a namespace.

import { Readable } from "node:stream";
import { setTimeout as sleep } from "node:timers/promises";
import { Call, namespacePath, Upload, type Effect } from "./call.js";
import { expected, fromProblem, transient, type Problem } from "./errors.js";
import { ATTEMPT_MIN_MS, backoff, conclude, type Executor } from "./executor.js";
import {
  HeldLease,
  leaseOfJson,
  type Lease,
  type LeaseJson,
  type LeaseStatus,
  type Lock,
} from "./leases.js";
import {
  base64,
  Entry,
  entryOfHeaders,
  only,
  resultOfJson,
  toBytes,
  VALUE_OPTIONS,
  writtenOfHeaders,
} from "./model.js";
import type {
  Condition,
  Consistency,
  Data,
  EntryJson,
  Headers,
  Op,
  OpResult,
  ResultJson,
  TxnResult,
  ValueOptions,
  Written,
} from "./model.js";
import { Download, Resumable, Scan, Watch } from "./streams.js";

export interface WriteOptions {
  /** The causal context of the siblings to replace. */
  context?: string;
  /** Strong namespaces: throws `PRECONDITION_FAILED` for another revision. A missing key has 0. */
  ifRevision?: bigint;
  /**
   * Allows a retry after an unknown outcome in an eventual namespace, although the second copy
   * could undo another client's write.
   */
  idempotent?: boolean;
}

export interface UpdateOptions extends Pick<ValueOptions, "ttlSeconds"> {
  /** Combines concurrent values, newest first. Without it, they throw `SIBLINGS`. */
  merge?: (values: Buffer[]) => Data;
}

export interface ScanOptions {
  prefix?: Data;
  /** Inclusive. */
  start?: Data;
  /** Exclusive. */
  end?: Data;
  reverse?: boolean;
  keysOnly?: boolean;
  /** By default, pages double from 100 to 3,200 keys. */
  pageSize?: number;
}

export interface LockOptions {
  /** The time after which the lock of a dead holder is released. The default is 10. */
  ttlSeconds?: number;
  /** Throws `LOCK_HELD` after this time. The default has no limit. */
  waitMs?: number;
  /** The value of the lock's key, such as the holder's address. */
  value?: Data;
  /** Cancels the wait. */
  signal?: AbortSignal;
}

type Retry = Pick<WriteOptions, "idempotent">;
type Elements = readonly string[] | ReadonlySet<string>;
type Read = { entries: Entry[]; headers: Headers; problem?: Problem };
type Results = { succeeded: boolean; results: ResultJson[] };

/** A handle for one namespace. */
export class Namespace {
  readonly #executor: Executor;
  readonly #name: string;
  readonly #path: string;
  readonly #effect: Effect;
  readonly #consistency: Consistency | undefined;
  readonly #timeoutMs: number;

  /** @internal */
  constructor(
    executor: Executor,
    name: string,
    consistency: Consistency | undefined,
    timeoutMs: number,
  ) {
    this.#executor = executor;
    this.#name = name;
    this.#path = namespacePath(name);
    // The default namespace is always eventual.
    this.#effect = name === "default" ? "write" : "keyedIfStrong";
    this.#consistency = consistency;
    this.#timeoutMs = timeoutMs;
  }

  /** Returns the entry, or `null` for a missing key. Throws `SIBLINGS` for several values. */
  async get(key: Data): Promise<Entry | null> {
    const reply = await this.#executor.send(this.#raw(key).accept("KEY_NOT_FOUND"));
    return reply.json ? null : entryOfHeaders(key, reply.headers, reply.take());
  }

  /** Returns all concurrent values, newest first. The context of each covers them all. */
  async siblings(key: Data): Promise<Entry[]> {
    return (await this.#read(key)).entries;
  }

  /** Stores a value. */
  async put(key: Data, value: Data, options: ValueOptions & WriteOptions = {}): Promise<Written> {
    only(options, ...VALUE_OPTIONS, "ifRevision", "idempotent");
    const call = this.#store(key, toBytes(value), options);
    return writtenOfHeaders((await this.#executor.send(call)).headers);
  }

  /** Deletes a key, which may be missing. */
  async delete(key: Data, options: WriteOptions = {}): Promise<void> {
    const call = this.#write("DELETE", key, only(options, "context", "ifRevision", "idempotent"));
    call.expects = "nothing";
    await this.#executor.send(call);
  }

  /** Returns whether the key has a value, several siblings or a collection. */
  async exists(key: Data): Promise<boolean> {
    const call = this.#call("exists").atKey(key);
    return (await this.#executor.send<{ exists: boolean }>(call)).json.exists;
  }

  /**
   * Changes only the TTL of a key in a strong namespace, and returns its new revision. Throws
   * `KEY_NOT_FOUND` for a missing key.
   */
  async expire(
    key: Data,
    ttlSeconds: number | "never",
    options: Pick<WriteOptions, "ifRevision"> = {},
  ): Promise<bigint> {
    const { ifRevision } = only(options, "ifRevision");
    const call = this.#call("expire").atKey(key).write("POST", "keyed").json({ ttl: ttlSeconds });
    if (ifRevision !== undefined) call.header("if-match", `"${ifRevision}"`);
    return BigInt((await this.#executor.send<{ revision: string }>(call)).json.revision);
  }

  /**
   * Replaces the value with `change(value)`, and returns that. `null` is a missing key.
   *
   * In a strong namespace, `change` runs again if another client wrote first. Under last write wins,
   * an update can be lost. The key keeps its content type and its lease, but gets a new TTL.
   */
  async update(
    key: Data,
    change: (value: Buffer | null) => Data | null | Promise<Data | null>,
    options: UpdateOptions = {},
  ): Promise<Buffer | null> {
    const { merge, ttlSeconds } = only(options, "merge", "ttlSeconds");
    const deadline = performance.now() + this.#timeoutMs;
    const scope = (level = this.#consistency) =>
      new Namespace(this.#executor, this.#name, level, deadline - performance.now());
    for (let conflicts = 1; ; conflicts++) {
      let read = await scope().#read(key);
      // A strong namespace has served a stale read, which may lack the key.
      if (read.headers["ringwood-replicas"] === "one") read = await scope("quorum").#read(key);
      let old = read.entries[0]?.value ?? null;
      if (read.problem && read.entries.length > 1) {
        if (!merge) throw fromProblem(read.problem);
        old = toBytes(merge(read.entries.map((entry) => entry.value)));
      }
      const changed = await change(old);
      const value = changed === null ? null : toBytes(changed);
      if (await scope().#replace(key, read, value, ttlSeconds)) return value;
      await sleep(backoff(conflicts, 2, 100));
      if (performance.now() + ATTEMPT_MIN_MS >= deadline) {
        throw transient("CONTENDED", "other clients kept changing the key until the timeout");
      }
    }
  }

  /** Iterates over entries in key order. */
  scan(options: ScanOptions = {}): Scan {
    only(options, "prefix", "start", "end", "reverse", "keysOnly", "pageSize");
    const { prefix, start, end, reverse, keysOnly, pageSize } = options;
    const query = { prefix, start, end, reverse, keys_only: keysOnly, limit: pageSize };
    return new Scan(this.#executor, () => this.#call("kv").query(query), pageSize === undefined);
  }

  /** Runs gets, puts and deletes in one request. Check the `error` of each result. */
  async batch(ops: readonly Op[], options: Retry = {}): Promise<OpResult[]> {
    const { idempotent } = only(options, "idempotent");
    const call = this.#call("batch").json({ items: ops });
    const writes = ops.map((op) => op.toJSON().op !== "get");
    if (writes.includes(true)) call.write("POST", idempotent ? "idempotent" : this.#effect);
    const results = (await this.#executor.send<Results>(call)).json.results.map(resultOfJson);
    for (const [index, { error }] of results.entries()) {
      if (error && writes[index]) conclude(call, error);
    }
    return results;
  }

  /** Atomically runs `then` if all conditions hold, or else `otherwise`. */
  async txn(parts: {
    when?: readonly Condition[];
    then?: readonly Op[];
    otherwise?: readonly Op[];
  }): Promise<TxnResult> {
    const { when, then, otherwise } = only(parts, "when", "then", "otherwise");
    const call = this.#call("txn").write("POST", "keyed").json({ if: when, then, else: otherwise });
    const { json } = await this.#executor.send<Results>(call);
    return { succeeded: json.succeeded, results: json.results.map(resultOfJson) };
  }

  /** Adds to a counter, and returns its new value. */
  async increment(key: Data, by: number | bigint = 1): Promise<bigint> {
    const call = this.#crdt("counters", key).write("POST", this.#effect);
    call.json({ by: BigInt(by).toString() });
    return BigInt((await this.#executor.send<{ value: string }>(call)).json.value);
  }

  /** Returns the value of a counter, or 0 if it is missing. */
  async getCounter(key: Data): Promise<bigint> {
    const call = this.#crdt("counters", key).accept("KEY_NOT_FOUND");
    return BigInt((await this.#executor.send<{ value?: string }>(call)).json.value ?? 0);
  }

  /** Adds and removes elements of a set. A change of several elements is not atomic. */
  async changeSet(key: Data, change: { add?: Elements; remove?: Elements } & Retry): Promise<void> {
    const { add = [], remove = [], idempotent } = only(change, "add", "remove", "idempotent");
    if (typeof add === "string" || typeof remove === "string") {
      throw new TypeError("expected a collection of elements, not one string");
    }
    const call = this.#crdt("sets", key).write("POST", idempotent ? "idempotent" : "write");
    call.header("prefer", "return=minimal").expects = "nothing";
    await this.#executor.send(call.json({ add: [...add], remove: [...remove] }));
  }

  /** Returns all elements of a set. A missing set is empty. */
  async getSet(key: Data): Promise<Set<string>> {
    const elements = new Set<string>();
    let cursor: string | undefined;
    do {
      const call = this.#crdt("sets", key).query({ cursor }).accept("KEY_NOT_FOUND");
      const { json } = await this.#executor.send<{ elements?: string[]; cursor?: string }>(call);
      for (const element of json.elements ?? []) elements.add(element);
      cursor = json.cursor;
    } while (cursor);
    return elements;
  }

  /**
   * Stores a value of any size from a readable stream or from chunks. The timeout limits each wait
   * for the server. Once begun, a transfer is not retried.
   */
  async putStream(
    key: Data,
    source: Iterable<Data> | AsyncIterable<Data>,
    options: ValueOptions & Omit<WriteOptions, "idempotent"> = {},
  ): Promise<Written> {
    if (typeof source === "string" || ArrayBuffer.isView(source)) {
      throw new TypeError("expected a stream or chunks; use put() for a whole value");
    }
    // An error before the first read would end the process. That read reports it instead.
    const stream = source instanceof Readable ? source.on("error", () => {}) : undefined;
    const call = this.#store(
      key,
      new Upload(source),
      only(options, ...VALUE_OPTIONS, "ifRevision"),
    );
    // Without an idempotency key, the server checks the condition before the transfer.
    delete call.headers["idempotency-key"];
    call.effect = "write";
    call.isUnqueued = true;
    try {
      return writtenOfHeaders((await this.#executor.send(call)).headers);
    } catch (error) {
      stream?.destroy();
      throw error;
    }
  }

  /** Opens a value of any size. Throws `KEY_NOT_FOUND` for a missing key. */
  async getStream(key: Data): Promise<Download> {
    const body = new Resumable(this.#executor, () => this.#raw(key), this.#timeoutMs);
    return new Download(body, await body.connect(body.call()));
  }

  /** Watches a key, a prefix or all keys, from `cursor` or from the completion of this call. */
  async watch(options: { key?: Data; prefix?: Data; cursor?: string } = {}): Promise<Watch> {
    const { key, prefix, cursor } = only(options, "key", "prefix", "cursor");
    const call = () => this.#call("watch").query({ key, prefix });
    const watch = new Watch(new Resumable(this.#executor, call, this.#timeoutMs), cursor);
    await watch.advance();
    return watch;
  }

  /** Grants a lease of 10 s by default, and keeps it alive. `forKey` selects one of several shards. */
  async holdLease(options: { ttlSeconds?: number; forKey?: Data } = {}): Promise<Lease> {
    const { ttlSeconds, forKey } = only(options, "ttlSeconds", "forKey");
    return this.#lease(forKey, ttlSeconds).grant();
  }

  /** Like `holdLease`, but the caller must renew the lease with `keepLeaseAlive`. */
  async grantLease(options: { ttlSeconds?: number; forKey?: Data } = {}): Promise<LeaseStatus> {
    const { ttlSeconds = 10, forKey } = only(options, "ttlSeconds", "forKey");
    const body = { ttl: ttlSeconds, for_key64: forKey && base64(forKey) };
    return this.#leaseStatus(this.#call("leases").write("POST", "keyed").json(body));
  }

  /** Returns all leases in the order of their ids. */
  async leases(): Promise<LeaseStatus[]> {
    const leases = await this.#executor.collect<LeaseJson>(() => this.#call("leases"), "leases");
    return leases.map(leaseOfJson);
  }

  /** Describes a lease. Throws `LEASE_NOT_FOUND` if it has ended. */
  async getLease(id: bigint): Promise<LeaseStatus> {
    return this.#leaseStatus(this.#call(`leases/${BigInt(id)}`));
  }

  /** Restarts the timer of a lease once. Throws `LEASE_NOT_FOUND` if it has ended. */
  async keepLeaseAlive(id: bigint): Promise<LeaseStatus> {
    const call = this.#call(`leases/${BigInt(id)}/keep-alive`).json({});
    call.isUnqueued = true;
    return this.#leaseStatus(call);
  }

  /** Ends a lease, and returns the number of keys that were deleted with it. */
  async revokeLease(id: bigint): Promise<number> {
    const call = this.#call(`leases/${BigInt(id)}`).write("DELETE", "keyed");
    return (await this.#executor.send<{ deleted: number }>(call)).json.deleted;
  }

  /** Acquires a lock under a lease of its own. */
  async lock(key: Data, options: LockOptions = {}): Promise<Lock> {
    only(options, "ttlSeconds", "waitMs", "value", "signal");
    const { ttlSeconds, waitMs = Infinity, value = "", signal } = options;
    const deadline = performance.now() + waitMs;
    for (;;) {
      try {
        return await this.#lease(key, ttlSeconds).acquire(key, value, deadline, signal);
      } catch (error) {
        signal?.throwIfAborted();
        // The lease has guarded nothing yet, so a new one can take its place.
        if (expected(error).code !== "LEASE_NOT_FOUND" || performance.now() >= deadline)
          throw error;
      }
    }
  }

  async #leaseStatus(call: Call): Promise<LeaseStatus> {
    return leaseOfJson((await this.#executor.send<LeaseJson>(call)).json);
  }

  #lease(key: Data | undefined, ttlSeconds = 10): HeldLease {
    return new HeldLease(this.#executor, (resource) => this.#call(resource), key, ttlSeconds);
  }

  #call(resource: string): Call {
    const call = new Call(`${this.#path}/${resource}`, this.#timeoutMs, this.#name);
    return call.header("ringwood-consistency", this.#consistency);
  }

  #crdt(kind: string, key: Data): Call {
    const call = this.#call(kind);
    if (this.#name === "default") [call.path, call.namespace] = [`/v1/${kind}`, kind];
    return call.atKey(key);
  }

  #raw(key: Data): Call {
    const call = this.#call("raw").atKey(key);
    call.expects = "value";
    return call;
  }

  #write(method: string, key: Data, options: WriteOptions): Call {
    const { context, ifRevision, idempotent } = options;
    const call = this.#raw(key).header("ringwood-context", context);
    if (ifRevision === undefined)
      return call.write(method, idempotent ? "idempotent" : this.#effect);
    // Only a strong namespace accepts a condition.
    return call.header("if-match", `"${ifRevision}"`).write(method, "keyed");
  }

  #store(key: Data, body: Buffer | Upload, options: ValueOptions & WriteOptions): Call {
    const call = this.#write("PUT", key, options).header("content-type", options.contentType);
    call.body = body;
    return call.query({ ttl: options.ttlSeconds, lease: options.lease });
  }

  async #read(key: Data): Promise<Read> {
    const call = this.#raw(key).accept("KEY_NOT_FOUND", "SIBLINGS");
    const reply = await this.#executor.send<(Problem & { values?: EntryJson[] }) | undefined>(call);
    const { headers, json: problem } = reply;
    const entries = problem ? [] : [entryOfHeaders(key, headers, reply.take())];
    for (const sibling of problem?.values ?? []) {
      let large;
      if (sibling.value === undefined) {
        const load = this.#raw(key).query({ version: sibling.version }).accept("KEY_NOT_FOUND");
        large = await this.#executor.send(load);
        if (large.json)
          throw transient("CONTENDED", "a large sibling was replaced during the read");
      }
      entries.push(
        new Entry({ ...sibling, key, context: headers["ringwood-context"] }, large?.take()),
      );
    }
    return { entries, headers, problem };
  }

  /** Writes the result of an update. Returns false if another client wrote first. */
  async #replace(
    key: Data,
    { entries: [old], headers }: Read,
    value: Buffer | null,
    ttlSeconds: ValueOptions["ttlSeconds"],
  ): Promise<boolean> {
    if (this.#timeoutMs <= 0)
      throw transient("TIMED_OUT", "the update ran out of time before its write");
    const ifRevision = headers["ringwood-revision"] ? (old?.revision ?? 0n) : undefined;
    const guard = { context: headers["ringwood-context"], ifRevision };
    const { contentType, lease } = old ?? {};
    try {
      if (value) await this.put(key, value, { ...guard, ttlSeconds, contentType, lease });
      else if (old) await this.delete(key, guard);
      return true;
    } catch (error) {
      const { code, outcome } = expected(error);
      if (code === "PRECONDITION_FAILED" && outcome === "not_applied") return false;
      throw error;
    }
  }
}
