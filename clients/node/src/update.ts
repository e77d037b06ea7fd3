// Read-modify-write of one key.

import { setTimeout as sleep } from "node:timers/promises";
import { expected, fromProblem, RingwoodError, transient } from "./errors.js";
import { ATTEMPT_MIN_MS, backoff } from "./executor.js";
import { only, toBytes, type Data, type Entry, type ValueOptions } from "./model.js";
import type { Read, Requests, WriteOptions } from "./requests.js";

/** Computes the new value of a key. `null` is a missing key, in the argument and in the result. */
export type Change = (value: Buffer | null) => Data | null | Promise<Data | null>;

export interface UpdateOptions extends Pick<ValueOptions, "ttlSeconds"> {
  /** Combines concurrent values, newest first. Without it, they throw `SIBLINGS`. */
  merge?: (values: Buffer[]) => Data;
}

type Expiry = { ttl?: "never"; expires_at?: number };

/**
 * One call of `modify`. All its requests share the timeout of the handle.
 * @internal
 */
export class Update {
  readonly #deadline: number;

  constructor(
    private readonly requests: Requests,
    private readonly key: Data,
    private readonly options: UpdateOptions,
  ) {
    only(options, "merge", "ttlSeconds");
    this.#deadline = performance.now() + requests.settings.timeoutMs;
  }

  async run(change: Change): Promise<Buffer | null> {
    const { merge } = this.options;
    for (let conflicts = 1; ; conflicts++) {
      const read = await this.#read();
      if (!read.headers["ringwood-revision"]) await this.#checkPolicy();
      let old = read.entries[0]?.value ?? null;
      if (read.problem && read.entries.length > 1) {
        if (!merge) throw fromProblem(read.problem);
        old = toBytes(merge(read.entries.map((entry) => entry.value)));
      }
      const changed = await change(old);
      const value = changed === null ? null : toBytes(changed);
      try {
        await this.#write(read, value);
        return value;
      } catch (error) {
        const { code, outcome } = expected(error);
        if (code !== "PRECONDITION_FAILED" || outcome !== "not_applied") throw error;
      }
      await sleep(backoff(conflicts, 2, 100));
      if (performance.now() + ATTEMPT_MIN_MS >= this.#deadline) {
        throw transient("CONTENDED", "other clients kept changing the key until the timeout");
      }
    }
  }

  async #read(): Promise<Read> {
    const read = await this.#inTime().read(this.key);
    if (read.headers["ringwood-replicas"] !== "one") return read;
    // A strong namespace has served a stale read, which may lack the key.
    return this.#inTime().with({ consistency: "quorum" }).read(this.key);
  }

  async #write({ entries, headers }: Read, value: Buffer | null): Promise<void> {
    const requests = this.#inTime();
    const [old] = entries;
    const guard: WriteOptions = { context: headers["ringwood-context"] };
    if (headers["ringwood-revision"]) guard.ifUnchanged = old;
    if (value) {
      const { ttlSeconds } = this.options;
      const { contentType, lease } = old ?? {};
      const call = requests.store(this.key, value, { ...guard, ttlSeconds, contentType, lease });
      if (old && ttlSeconds === undefined) call.query(this.#expiry(entries));
      await requests.executor.send(call);
    } else if (old) {
      await requests.executor.send(requests.delete(this.key, guard));
    }
  }

  async #checkPolicy(): Promise<void> {
    // The policy is not cached, because the namespace may be created again with another one.
    if (await this.#inTime().keepsSiblings()) return;
    throw new RingwoodError(
      "CONDITION_UNSUPPORTED",
      `the namespace ${this.requests.name} can lose concurrent updates; use a strong namespace, ` +
        "or one that keeps siblings",
    );
  }

  /** Returns the parameters of a put whose value expires with the last of `entries`. */
  #expiry(entries: Entry[]): Expiry {
    const last = Math.max(...entries.map(({ expiresAt }) => expiresAt?.getTime() ?? Infinity));
    return last === Infinity ? { ttl: "never" } : { expires_at: last };
  }

  #inTime(): Requests {
    const timeoutMs = this.#deadline - performance.now();
    if (timeoutMs > 0) return this.requests.with({ timeoutMs });
    throw transient("TIMED_OUT", "the update ran out of time before its write");
  }
}
