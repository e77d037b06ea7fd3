// A session store with a compare-and-set and a watch. Usage: node sessions.mjs [ADDRESS]
import { Client } from "ringwood";

const client = new Client(process.argv[2]);
const sessions = await client.ensureNamespace("website", { mode: "strong" });
const changes = await sessions.watch({ prefix: "session/" });
await sessions.put("session/ada", "home", { ttlSeconds: 1800 });
await sessions.modify("session/ada", (pages) => pages && `${pages},shop`);
await sessions.delete("session/ada");
for await (const { key, entry } of changes) {
  console.log(key, entry?.text ?? "ended");
  if (!entry) break;
}
