// Sends commands through ioredis. Each input line is a JSON array of words, and each output line is
// a JSON object with the reply or the error.
//
// Usage: node commands.mjs PORT

import { createInterface } from "node:readline";

import Redis from "ioredis";

// Give up a command after one attempt to reconnect, so that a dead node does not block the caller.
const redis = new Redis(Number(process.argv[2]), "127.0.0.1", { maxRetriesPerRequest: 1 });
// A connection error also fails the command, which reports it.
redis.on("error", () => {});

for await (const line of createInterface({ input: process.stdin })) {
  const result = await redis.call(...JSON.parse(line)).then(
    (reply) => ({ reply }),
    (error) => ({ error: error.message }),
  );
  console.log(JSON.stringify(result));
}
redis.disconnect();
