/** @file A cluster of six nodes in three zones with example data, for screenshots. */

import { Cluster } from "../test/support/cluster.js";

const ZONES = ["zone-a", "zone-b", "zone-c"];

/** @param {string} binary */
export async function exampleCluster(binary) {
  const cluster = await Cluster.start(binary, { zones: [...ZONES, ...ZONES], partitions: 128 });
  const policies = {
    carts: { conflicts: "siblings" },
    orders: { mode: "strong", shards: 16 },
    sessions: { default_ttl: 3600, bytes_max: 1 << 20, requests_per_second: 500 },
  };
  for (const [name, policy] of Object.entries(policies))
    await cluster.call("POST", "v1/namespaces", { name, policy });
  const json = { content_type: "application/json" };
  const items = Array.from({ length: 120 }, (_, id) => ({
    op: "put",
    key: `users/${1000 + id}`,
    value: JSON.stringify({
      id: 1000 + id,
      plan: "team",
      tags: ["beta", "eu"],
      limits: { seats: 25 },
    }),
    ...json,
  }));
  await cluster.call("POST", "v1/batch?encoding=utf8", { items });
  await cluster.put(
    "default",
    "logo.png",
    Buffer.from("89504e470d0a1a0a0000000d4948445200000020000000200806", "hex"),
  );
  await cluster.put("default", "reset/7f3c", "a short-lived secret", { ttl: 900 });
  await cluster.put("carts", "cart/17", '{"items":["milk","eggs"]}', json);
  await cluster.put("carts", "cart/17", '{"items":["milk","bread","tea"]}', json);
  await cluster.put("sessions", "s/1", Buffer.alloc(600_000));
  return cluster;
}
