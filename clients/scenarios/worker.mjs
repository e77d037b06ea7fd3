// The Node.js worker of the fault scenarios. `faults.py` describes its commands.
import { createInterface } from "node:readline";
import { Client } from "ringwood";

const verbs = {
  get: async (namespace, key) => (await namespace.get(key))?.text ?? 0,
  increment: (namespace, key) => namespace.increment(key),
  update: (namespace, key) => namespace.modify(key, (old) => String(Number(old) + 1)),
  async watch(namespace, prefix) {
    const watch = await namespace.watch({ prefix });
    console.log("0");
    for await (const { entry } of watch) console.log(entry.text);
  },
};

const client = new Client(process.argv.slice(2), { timeoutMs: 240_000 });
for await (const line of createInterface({ input: process.stdin })) {
  const [verb, name, key] = line.split(" ");
  const reply = verbs[verb](client.namespace(name), key);
  console.log(await reply.then(String, (error) => `${error.outcome} ${error.message}`));
}
