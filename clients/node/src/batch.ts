// Runs a batch.
//
// The server's batch has gets, puts and deletes. An increment is a request of its own, because one
// replica of its counter must apply it. A batch with increments therefore runs in sections, in order:
// adjacent increments run concurrently, and adjacent other operations share one request.

import { expected, transient, type RingwoodError } from "./errors.js";
import { ATTEMPT_MIN_MS, conclude } from "./executor.js";
import { resultOfJson, serializable, type Op, type OpResult, type ResultJson } from "./model.js";
import type { Requests } from "./requests.js";

const CONCURRENT_INCREMENTS = 8;

type IncrementJson = { key64: string; by: string; id?: string; ttl?: number | "never" };
type Step = { index: number; op: Op };

const isIncrement = (op: Op) => op.toJSON().op === "increment";

/** @internal */
export function runBatch(
  requests: Requests,
  ops: readonly Op[],
  idempotent: boolean,
): Promise<OpResult[]> {
  if (ops.some(isIncrement)) return new MixedBatch(requests, idempotent).run(ops);
  return sendItems(requests, ops, idempotent);
}

async function sendItems(requests: Requests, ops: readonly Op[], idempotent: boolean) {
  const call = requests.call("batch").json({ items: ops });
  const writes = ops.map((op) => op.toJSON().op !== "get");
  if (writes.includes(true))
    requests.sloppy(call).write("POST", idempotent ? "idempotent" : "keyedIfStrong");
  const { json } = await requests.executor.send<{ results: ResultJson[] }>(call);
  const results = json.results.map(resultOfJson);
  for (const [index, { error }] of results.entries()) {
    if (error && writes[index]) conclude(call, error);
  }
  return results;
}

/** Reports a failed request in the results of its items, because others may have succeeded. */
class MixedBatch {
  readonly #results: OpResult[] = [];
  readonly #deadline: number;

  constructor(
    private readonly requests: Requests,
    private readonly idempotent: boolean,
  ) {
    this.#deadline = performance.now() + requests.settings.timeoutMs;
  }

  async run(ops: readonly Op[]): Promise<OpResult[]> {
    let section: Step[] = [];
    for (const [index, op] of ops.entries()) {
      section.push({ index, op });
      const next = ops[index + 1];
      if (next && isIncrement(next) === isIncrement(op)) continue;
      await (isIncrement(op) ? this.#incrementAll(section) : this.#send(section));
      section = [];
    }
    return this.#results;
  }

  async #incrementAll(steps: Step[]): Promise<void> {
    const queue = Map.groupBy(steps, ({ op }) => op.toJSON().key64).values();
    const work = async () => {
      for (const ofKey of queue) for (const step of ofKey) await this.#send([step]);
    };
    await Promise.all(Array.from({ length: CONCURRENT_INCREMENTS }, work));
  }

  /** Sends one increment, or some other items, in the time that the batch has left. */
  async #send(steps: Step[]): Promise<void> {
    const results = await this.#attempt(steps.map(({ op }) => op)).catch((error) =>
      steps.map(() => result(undefined, expected(error))),
    );
    for (const [at, { index }] of steps.entries()) this.#results[index] = results[at] as OpResult;
  }

  async #attempt(ops: Op[]): Promise<OpResult[]> {
    const timeoutMs = this.#deadline - performance.now();
    if (timeoutMs < ATTEMPT_MIN_MS) {
      throw transient("UNPROCESSED", "the timeout of the batch ended before this item");
    }
    const requests = this.requests.with({ timeoutMs });
    const increment = ops.find(isIncrement);
    if (!increment) return sendItems(requests, ops, this.idempotent);
    const { key64, by, id, ttl } = increment.toJSON() as IncrementJson;
    const options = { id, ttlSeconds: ttl, idempotent: this.idempotent && id !== undefined };
    const total = await requests.increment(Buffer.from(key64, "base64"), BigInt(by), options);
    return [result(total, undefined)];
  }
}

function result(total: bigint | undefined, error: RingwoodError | undefined): OpResult {
  return serializable({ entry: undefined, revision: undefined, total, error });
}
