// Transfers between accounts with the Node.js client, and a watcher's copy of the accounts.
// Usage: node transfers.mjs GRPC-ADDRESS PROTO-FOLDER
import { setTimeout as sleep } from "node:timers/promises";
import { isDeepStrictEqual } from "node:util";

import { Client, Condition, Op } from "ringwood";

import { serve } from "./serve.mjs";
import { follow } from "./watcher.mjs";

const { DRILL_URLS: urls, DRILL_TOKEN: token, DRILL_NAMESPACE: namespace } = process.env;
const [address, protos] = process.argv.slice(2);
const bank = new Client(urls, { token }).namespace(namespace);
const copy = new Map();
// A rejection ends the process, which fails the application.
follow(copy, { address, protos, token, namespace });

await serve({
  async transfer(from, to, amount) {
    for (;;) {
      const source = await bank.get(from);
      const balance = Number(source?.text ?? 0) - amount;
      const { succeeded } = await bank.txn({
        when: [Condition.revision(from, source?.revision ?? 0n)],
        then: [Op.put(from, String(balance)), Op.increment(to, amount), Op.increment("count")],
      });
      if (succeeded) return;
    }
  },

  /** Returns the existing keys at one instant. */
  async read(keys) {
    const { results } = await bank.txn({ then: keys.map((key) => Op.get(key)) });
    return Object.fromEntries(results.flatMap(({ entry }, i) => (entry ? [[keys[i], Number(entry.text)]] : [])));
  },

  /** Returns the copy once it equals `wanted`, or after a second. */
  async awaitCopy(wanted) {
    const balances = () => Object.fromEntries(copy);
    for (let tries = 0; tries < 20 && !isDeepStrictEqual(balances(), wanted); tries++) await sleep(50);
    return balances();
  },
});
