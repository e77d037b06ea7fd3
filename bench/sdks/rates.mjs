// The Node.js loads. For each line `OPERATION CONTENDER SECONDS TASKS`, it prints a rate.
import assert from "node:assert/strict";
import { createInterface } from "node:readline";
import { Redis } from "ioredis";
import { Client } from "ringwood";
import { Pool } from "undici";

const [url, redisPort] = process.argv.slice(2);
const value = Buffer.alloc(100);
const kv = new Client(url).namespace("redis");
const pool = new Pool(url);
const redis = new Redis(Number(redisPort), "127.0.0.1");

async function bare(method, key, body) {
  const response = await pool.request({ method, path: `/v1/namespaces/redis/raw/${key}`, body });
  await response.body.arrayBuffer();
  assert.ok(response.statusCode < 300);
}

const loads = {
  get: [(key) => kv.get(key), (key) => bare("GET", key), (key) => redis.getBuffer(key)],
  put: [
    (key) => kv.put(key, value),
    (key) => bare("PUT", key, value),
    (key) => redis.set(key, value),
  ],
};

for await (const line of createInterface({ input: process.stdin })) {
  const [operation, contender, seconds, tasks] = line.split(" ");
  const started = performance.now();
  const elapsed = () => (performance.now() - started) / 1000;
  let count = 0;
  const task = async () => {
    while (elapsed() < seconds) await loads[operation][contender](`k${count++ % 100}`);
  };
  await Promise.all(Array.from({ length: tasks }, task));
  console.log(String(count / elapsed()));
}
