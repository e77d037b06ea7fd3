// Writes with one library, and prints the time in milliseconds at which each successful write began.
// Usage: node writer.mjs ioredis|redis sentinel|cluster TOKEN PORT HOST...
import { setTimeout as sleep } from "node:timers/promises";

const [library, mode, password, port, ...hosts] = process.argv.slice(2);
const nodes = hosts.map((host) => ({ host, port: Number(port) }));
const name = "mymaster";
const report = (error) => console.log(`error: ${error}`);

const clients = {
  ioredis({ Cluster, Redis }) {
    const access = { password, tls: {} };
    if (mode === "cluster") return new Cluster(nodes, { redisOptions: access });
    const sentinels = { sentinels: nodes, sentinelPassword: password, sentinelTLS: {} };
    return new Redis({ name, enableTLSForSentinelMode: true, ...sentinels, ...access });
  },
  redis({ createCluster, createSentinel }) {
    const access = { password, socket: { tls: true } };
    const rootNodes = nodes.map((socket) => ({ socket }));
    if (mode === "cluster") return createCluster({ rootNodes, defaults: access });
    const options = { nodeClientOptions: access, sentinelClientOptions: access };
    return createSentinel({ name, sentinelRootNodes: nodes, ...options });
  },
};

const client = clients[library](await import(library)).on("error", report);
if (library === "redis") await client.connect();
for (;;) {
  const began = String(Date.now());
  await client.set(`writer:${library}`, began).then(() => console.log(began), report);
  await sleep(200);
}
