// A BullMQ queue and its worker. A job appends its number to the journal.
// Usage: node bullmq.mjs URL JOURNAL
import { appendFile } from "node:fs/promises";

import { Queue, Worker } from "bullmq";

import { serve } from "./serve.mjs";

const [url, journal] = process.argv.slice(2);
const options = { connection: { url } };
const queue = new Queue("jobs", options);
const worker = new Worker("jobs", (job) => appendFile(journal, `${job.data.number}\n`), options);
for (const part of [queue, worker]) part.on("error", (error) => console.error(new Date(), error.message));

await serve({
  async submit(number) {
    await queue.add("record", { number });
  },
});
