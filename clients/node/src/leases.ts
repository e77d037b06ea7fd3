// Leases and locks, which timers keep alive.

import { setTimeout as sleep } from "node:timers/promises";
import { inspect, type InspectOptions } from "node:util";
import type { Call } from "./call.js";
import { closed, expected, RingwoodError } from "./errors.js";
import type { Executor } from "./executor.js";
import { base64, Condition, describe, serializable, type Data, type EntryJson } from "./model.js";
import { TICK_MS } from "./monitor.js";

/** The longest wait of one request for a lock. */
const WAIT_STEP_MS = 10_000;
/**
 * The timeouts of the first keep-alive, before it gets the client's. A node that is cut off from its
 * peers holds a request until its timeout, which could outlast the new lease. A short TTL
 * shortens them.
 */
const FIRST_TIMEOUTS_MS = [2_000, 2_000];
/** A timer with a longer delay would fire at once. */
const DELAY_MAX_MS = 2 ** 31 - 1;

/** A lease that is kept alive until `release`. It keeps the process running. */
export interface Lease extends AsyncDisposable {
  /** Pass this to a put to attach its key. */
  readonly id: bigint;
  /** Whether the lease has ended or may have ended. It is correct even just after a pause. */
  readonly lost: boolean;
  /** Aborts when `lost` becomes true. */
  readonly signal: AbortSignal;
  /** Ends the lease and deletes its keys. Throws `LEASE_NOT_FOUND` if it had expired. */
  release(): Promise<void>;
}

/** A lock, with the lease that holds it. Each keep-alive checks that the lease still has the key. */
export interface Lock extends Lease {
  /** The fencing token. Every later holder has a greater one. */
  readonly token: bigint;
  /** A paused holder can continue after it has lost the lock, so guard its writes with this. */
  readonly condition: Condition;
}

/** A lease that has not ended. */
export interface LeaseStatus {
  id: bigint;
  ttlSeconds: number;
  /** The time until the lease ends, unless it is renewed. */
  remainingMs: number;
  /** The number of attached keys. */
  keys: number;
}

/** @internal */
export type LeaseJson = { lease: string; ttl: number; remaining_ms: number; keys: number };

/** @internal */
export function leaseOfJson({ lease, ttl, remaining_ms, keys }: LeaseJson): LeaseStatus {
  return serializable({ id: BigInt(lease), ttlSeconds: ttl, remainingMs: remaining_ms, keys });
}

/** @internal */
export class HeldLease implements Lease {
  id = 0n;
  readonly #executor: Executor;
  readonly #call: (resource: string) => Call;
  readonly #key: Data | undefined;
  readonly #ttlMs: number;
  readonly #loss = new AbortController();
  readonly signal = this.#loss.signal;
  /** A lease lasts at least one TTL from the sending of its latest confirmed keep-alive. */
  #validUntil = Infinity;
  #expiry: NodeJS.Timeout | undefined;
  #lock: { key: Data; token: string } | undefined;
  #isReleased = false;

  constructor(
    executor: Executor,
    call: (resource: string) => Call,
    key: Data | undefined,
    ttlSeconds: number,
  ) {
    this.#executor = executor;
    this.#key = key;
    this.#ttlMs = ttlSeconds * 1000;
    // A stale read could miss a lock that was just acquired.
    this.#call = (resource) =>
      Object.assign(call(resource).header("ringwood-consistency", "quorum"), {
        key,
        pool: "leases",
      });
  }

  get lost(): boolean {
    if (performance.now() >= this.#validUntil) this.#expire();
    return this.signal.aborted;
  }

  async release(): Promise<void> {
    this.#loss.abort();
    if (this.#isReleased) return;
    await this.#executor.send(this.#call(`leases/${this.id}`).write("DELETE", "keyed"));
    this.#isReleased = true;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.release();
  }

  [inspect.custom](_: number, options: InspectOptions): string {
    const token = this.#lock && BigInt(this.#lock.token);
    return describe(
      this.#lock ? "Lock" : "Lease",
      { id: this.id, token, lost: this.lost },
      options,
    );
  }

  /** If `signal` aborts this, the lease has no key yet, and simply expires. */
  async grant(signal?: AbortSignal): Promise<this> {
    const call = this.#call("leases").write("POST", "keyed");
    call.signal = signal;
    call.json({ ttl: this.#ttlMs / 1000, for_key64: this.#key && base64(this.#key) });
    this.id = BigInt((await this.#executor.send<{ lease: string }>(call)).json.lease);
    // The grant may have spent most of the TTL on a failover.
    await this.#renewFirst(call.timeoutMs, signal);
    void this.#keepAlive();
    return this;
  }

  async acquire(key: Data, value: Data, deadline: number, signal?: AbortSignal): Promise<Lock> {
    await this.grant(signal);
    try {
      while (!this.lost) {
        const left = Math.max(0, deadline - performance.now());
        const call = this.#call("locks").atKey(key);
        // The holder's lease gets the same token again.
        call.effect = "idempotent";
        call.serverWaitMs = Math.floor(Math.min(left, WAIT_STEP_MS));
        if (call.serverWaitMs) call.pool = "unlimited";
        call.signal = signal;
        if (left > WAIT_STEP_MS) call.accept("LOCK_HELD");
        call.json({ lease: String(this.id), wait_ms: call.serverWaitMs, value: base64(value) });
        const { token } = (await this.#executor.send<{ token?: string }>(call)).json;
        if (token && !this.lost) {
          this.#lock = { key, token };
          const condition = Condition.createRevision(key, BigInt(token));
          return Object.assign(this, { token: BigInt(token), condition });
        }
      }
      throw new RingwoodError("LEASE_NOT_FOUND", "the lease of the lock was not renewed in time");
    } catch (error) {
      // The request may have succeeded. If the release fails too, the lease expires.
      this.release().catch(() => {});
      throw error;
    }
  }

  async #keepAlive(): Promise<void> {
    const stop = () => this.#loss.abort(closed());
    this.#executor.onClose.add(stop);
    try {
      while (!this.lost) {
        const left = this.#validUntil - performance.now();
        const pause = Math.min(Math.max(left - (this.#ttlMs * 2) / 3, TICK_MS), DELAY_MAX_MS / 3);
        await sleep(pause, undefined, { signal: this.signal });
        // A node that hangs must leave time for another one.
        await this.#renew(this.#ttlMs / 4).catch((error) => {
          if (!expected(error).retryable) throw error;
        });
      }
    } catch (error) {
      this.#loss.abort(error);
    }
    clearTimeout(this.#expiry);
    this.#executor.onClose.delete(stop);
  }

  async #renewFirst(timeoutMs: number, signal?: AbortSignal): Promise<void> {
    const shortened = FIRST_TIMEOUTS_MS.map((one) => Math.min(one, this.#ttlMs / 4));
    for (const shortMs of shortened.filter((one) => one < timeoutMs)) {
      try {
        return await this.#renew(shortMs, signal);
      } catch (error) {
        if (!expected(error).retryable) throw error;
      }
    }
    return this.#renew(timeoutMs, signal);
  }

  async #renew(timeoutMs: number, signal?: AbortSignal): Promise<void> {
    const send = (call: Call) =>
      this.#executor.send<EntryJson>(Object.assign(call, { timeoutMs, signal }));
    const sentAt = performance.now();
    await send(this.#call(`leases/${this.id}/keep-alive`).json({}));
    this.#validUntil = sentAt + this.#ttlMs;
    clearTimeout(this.#expiry);
    const left = Math.max(0, this.#validUntil - performance.now());
    this.#expiry = setTimeout(() => this.#expire(), Math.min(left, DELAY_MAX_MS));
    if (!this.#lock) return;
    const { json } = await send(this.#call("kv").atKey(this.#lock.key));
    if (json.create_revision !== this.#lock.token || json.lease !== String(this.id)) {
      throw new RingwoodError("KEY_NOT_FOUND", "the key of the lock was deleted or overwritten");
    }
  }

  #expire(): void {
    const detail = "no keep-alive was confirmed within the TTL, so the lease may have ended";
    this.#loss.abort(new RingwoodError("TIMED_OUT", detail));
  }
}
