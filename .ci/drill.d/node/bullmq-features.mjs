// Runs plain, delayed, prioritized, retried, failing, scheduled and dependent BullMQ jobs.
// Usage: node bullmq-features.mjs PRODUCER-URL WORKER-URL
import assert from "node:assert/strict";
import { once } from "node:events";

import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";

const [near, far] = process.argv.slice(2).map((url) => ({ connection: { url } }));

async function work(job) {
  if (job.attemptsMade < (job.data.failures ?? 0)) throw new Error("planned failure");
  await job.updateProgress(50);
  const children = Object.values(await job.getChildrenValues());
  return children.reduce((sum, value) => sum + value, 2 * job.data.number);
}

const queue = new Queue("jobs", near);
const flows = new FlowProducer(near);
// Reading from the start keeps the first events from racing with the first read.
const events = new QueueEvents("jobs", { ...near, lastEventId: "0" });
const worker = new Worker("jobs", work, far);
const parts = [worker, events, flows, queue];
const errors = [];
for (const part of parts) part.on("error", (error) => errors.push(error));

const run = async (data, options) => (await queue.add("job", data, options)).waitUntilFinished(events);
assert.equal(await run({ number: 1 }), 2);
assert.equal(await run({ number: 2 }, { delay: 200 }), 4);
assert.equal(await run({ number: 3 }, { priority: 5 }), 6);
assert.equal(await run({ number: 4, failures: 1 }, { attempts: 2, backoff: 50 }), 8);
await assert.rejects(run({ failures: 1 }), /planned failure/);

const step = (number, children) => ({ name: "step", queueName: "jobs", data: { number }, children });
const flow = await flows.add(step(1, [step(10), step(100)]));
assert.equal(await flow.job.waitUntilFinished(events), 222);
assert.deepEqual(await queue.getJobCounts("completed", "failed"), { completed: 7, failed: 1 });

await queue.upsertJobScheduler("tick", { every: 200 }, { name: "tick", data: { number: 0 } });
for (let ticks = 0; ticks < 2; ) {
  const [job] = await once(worker, "completed");
  if (job.name === "tick") ticks += 1;
}
await worker.close();
await queue.obliterate({ force: true });
assert.equal(await queue.getCompletedCount(), 0);
assert.deepEqual(errors, []);
for (const part of parts) await part.close();
