// Adds and completes empty jobs, 50 at a time. The arguments are the host, the port, the number of jobs,
// and optionally the name of the queue.
// Prints the elapsed seconds, and the milliseconds from adding each job to its completion, as JSON.
const { Queue, Worker } = require("bullmq");

const CONCURRENCY = 50;
const [host, port, jobs, name = "bench"] = process.argv.slice(1);
const connection = { host, port: Number(port) };

function fail(error) {
  console.error(error);
  process.exit(1);
}

async function main() {
  const queue = new Queue(name, { connection });
  const worker = new Worker(name, async () => {}, { connection, concurrency: CONCURRENCY });
  worker.on("error", fail);
  await Promise.all([queue.waitUntilReady(), worker.waitUntilReady()]);

  const latencies = [];
  const completed = new Promise((resolve) => {
    worker.on("completed", (job) => {
      if (latencies.push(performance.now() - job.data.added) === Number(jobs)) resolve();
    });
  });
  let left = Number(jobs);
  const produce = async () => {
    while (left-- > 0) await queue.add("job", { added: performance.now() });
  };
  const start = performance.now();
  await Promise.all([completed, ...Array.from({ length: CONCURRENCY }, produce)]);
  console.log(JSON.stringify([(performance.now() - start) / 1000, latencies]));
  await Promise.all([worker.close(), queue.close()]);
}

setTimeout(fail, 300_000, "the jobs did not complete").unref();
main().catch(fail);
