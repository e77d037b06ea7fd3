// A shopping cart that keeps concurrent additions. Usage: node cart.mjs [ADDRESS]
import { Client } from "ringwood";

const union = (carts) =>
  JSON.stringify([...new Set(carts.flatMap((cart) => JSON.parse(cart)))].sort());

const client = new Client(process.argv[2]);
const carts = await client.ensureNamespace("shopping", { conflicts: "siblings" });
await carts.delete("ada");

// Two devices write without having seen each other, so both values stay.
await carts.put("ada", '["milk"]');
await carts.put("ada", '["bread"]');
console.log(`${(await carts.siblings("ada")).length} siblings`);

await carts.modify("ada", (cart) => union([cart ?? "[]", '["tea"]']), { merge: union });
console.log(...JSON.parse((await carts.get("ada")).text));
