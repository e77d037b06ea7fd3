// Sends gets at a steady rate, whether or not they return. It prints a line once it has connected.
// HTTP/2 spares the node a TLS handshake for each waiting request.
// Usage: node steady-gets.mjs URL TOKEN PER-SECOND
import { once } from "node:events";
import { connect } from "node:http2";

/** A connection carries up to 128 requests. */
const CONNECTIONS = 3;
const WAITING_MAX = 100 * CONNECTIONS;

const [url, token, perSecond] = process.argv.slice(2);
const headers = { ":path": new URL(url).pathname, authorization: `Bearer ${token}` };
const sessions = Array.from({ length: CONNECTIONS }, () => connect(url));
await Promise.all(sessions.map((session) => once(session, "connect")));
console.log("connected");

let [sent, ended] = [0, 0];
setInterval(() => {
  if (sent - ended >= WAITING_MAX) return;
  const request = sessions[sent++ % CONNECTIONS].request(headers);
  request.on("close", () => ended++).resume();
}, 1000 / perSecond);
