// Three candidates lead in turn. Usage: node election.mjs [ADDRESS]
import { Client, Op } from "ringwood";

const client = new Client(process.argv[2]);
const election = await client.ensureNamespace("election", { mode: "strong" });

async function campaign(name) {
  await using lock = await election.lock("leader", { value: name, ttlSeconds: 30 });
  // A real leader works until `lock.signal` aborts. The condition rejects a deposed leader.
  const result = await election.txn({ when: [lock.condition], then: [Op.put("report", name)] });
  console.log(name, result.succeeded ? "led" : "was deposed");
}

await Promise.all(["a", "b", "c"].map(campaign));
