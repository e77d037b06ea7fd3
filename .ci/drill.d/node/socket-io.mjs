// Joins two socket.io servers through the Redis adapter, in its classic and its sharded form.
// Usage: node socket-io.mjs URL OTHER-URL
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";

import { createAdapter, createShardedAdapter } from "@socket.io/redis-adapter";
import { createClient } from "redis";
import { Server } from "socket.io";
import { io as connect } from "socket.io-client";

const PATIENCE_MS = 60_000;

/** Starts a server with one client, which is in the room "lobby". */
async function start(adapter, url) {
  const open = () => createClient({ url }).connect();
  const [publisher, subscriber] = [await open(), await open()];
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const server = new Server(http, { adapter: adapter(publisher, subscriber) });
  server.on("connection", (socket) => socket.join("lobby"));
  const client = connect(`http://127.0.0.1:${http.address().port}`);
  client.on("question", (answer) => answer(client.id));
  await once(client, "connect");
  // The reply follows the confirmations of the adapter's subscriptions.
  await subscriber.ping();
  return { server, client };
}

for (const adapter of [createAdapter, createShardedAdapter]) {
  const [near, far] = await Promise.all(process.argv.slice(2, 4).map((url) => start(adapter, url)));
  const ids = [near.client.id, far.client.id].sort();

  const payload = ["text", Buffer.from([0, 13, 10, 255])];
  near.server.to("lobby").emit("news", ...payload);
  assert.deepEqual(await once(far.client, "news"), payload);

  // These requests count the servers with PUBSUB, and wait for that many responses.
  const sockets = await near.server.fetchSockets();
  assert.deepEqual(sockets.map((socket) => socket.id).sort(), ids);
  const answers = await far.server.timeout(PATIENCE_MS).emitWithAck("question");
  assert.deepEqual(answers.sort(), ids);
}
process.exit(0);
