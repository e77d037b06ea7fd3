/**
 * @file Takes a screenshot of every page: wide and narrow, light and dark, healthy and degraded. The
 * picture `ring.webp` is the one in the README.
 *
 * Usage: node tools/screenshots.js RINGWOOD FOLDER
 */

import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { launch, newTab, signIn } from "../test/support/browser.js";
import { until } from "../test/support/cluster.js";
import { exampleCluster } from "./example-cluster.js";

/** @param {string} key */
const key64 = (key) => Buffer.from(key).toString("base64url");

const PAGES = {
  overview: "#/overview",
  node: "#/nodes?name=n1",
  ring: "#/ring",
  shards: "#/shards",
  events: "#/events",
  "slow-log": "#/slow-log",
  namespaces: "#/data",
  key: `#/data?namespace=default&key64=${key64("users/1001")}`,
  siblings: `#/data?namespace=carts&key64=${key64("cart/17")}`,
  "hot-keys": "#/hot-keys",
  rebalance: "#/rebalance",
  backups: "#/backups",
  tokens: "#/tokens",
};
const SIZES = { wide: { width: 1360, height: 860 }, narrow: { width: 390, height: 800 } };

const [binary, folder] = process.argv.slice(2);
if (!folder) throw new Error("usage: node tools/screenshots.js RINGWOOD FOLDER");
mkdirSync(folder, { recursive: true });
const cluster = await exampleCluster(binary);
const browser = await launch();
const page = await newTab(browser, cluster.url);

await cluster.call("POST", "v1/backups", { url: `file://${cluster.folder}/backups` });
await cluster.call("POST", "v1/tokens", { name: "prometheus", role: "monitor" });
await cluster.call("POST", "v1/tokens", {
  name: "shop",
  role: "writer",
  namespace: "carts",
  prefix: "cart/",
  expires_in: 1e7,
});
const load = setInterval(() => {
  const items = Array(20).fill({ op: "get", key: "users/1001" });
  cluster.call("POST", "v1/batch", { items }).catch(() => {});
  cluster.get("default", "users/1002").catch(() => {});
  cluster.put("sessions", "s/2", "active").catch(() => {});
}, 200);

await page.goto("./");
await page.getByLabel("Token").waitFor();
await shoot("sign-in");
await signIn(page, cluster.token);
await shootPages("healthy");
await shootRing();
await open(PAGES.key);
await press("Edit");
await shoot("editor");

await cluster.kill("n5");
await until("n5 is down", async () => (await cluster.call("GET", "v1/cluster")).nodes.down > 0);
await shootPages("degraded");

// With more data and a low throttle, the moves last until they are in the picture.
await cluster.call("PUT", "v1/cluster/settings", { streaming_throughput: 1 << 20 });
for (let file = 0; file < 128; file++)
  await cluster.put("default", `files/${file}`, Buffer.alloc(300_000, file));
await cluster.addNode("zone-b");
await open(PAGES.rebalance);
await press("Preview a plan");
await shoot("plan");
await cluster.call("POST", "v1/cluster/replace", { old: "n5", new: "n7" });
await open(PAGES.ring);
await page.locator(".ring .flow").waitFor({ state: "attached" });
await shoot("ring-healing");

clearInterval(load);
await browser.close();
if (page.violations.length > 0) throw new Error(page.violations.join("\n"));
process.exit();

/** @param {string} state */
async function shootPages(state) {
  for (const [name, address] of Object.entries(PAGES)) {
    await open(address);
    if (name === "rebalance") await press("Preview a plan");
    await shoot(`${name}-${state}`);
  }
}

async function shootRing() {
  await page.setViewportSize({ width: 1200, height: 750 });
  await page.emulateMedia({ colorScheme: "dark" });
  await open("#/ring?partition=21");
  const session = await page.context().newCDPSession(page);
  const { data } = await session.send("Page.captureScreenshot", { format: "webp", quality: 92 });
  writeFileSync(join(folder, "ring.webp"), data, "base64");
}

/** @param {string} address */
async function open(address) {
  await page.goto(`./${address}`);
  await page.reload();
  await page.getByRole("heading", { level: 1 }).waitFor();
  await loaded();
}

/** @param {string} name */
async function press(name) {
  await page.getByRole("button", { name }).first().press("Enter");
  await loaded();
}

function loaded() {
  return until("the page has loaded", async () => (await page.locator(".loading").count()) === 0);
}

/** @param {string} name */
async function shoot(name) {
  for (const [size, viewport] of Object.entries(SIZES)) {
    await page.setViewportSize(viewport);
    for (const colorScheme of ["light", "dark"]) {
      await page.emulateMedia({ colorScheme });
      await page.screenshot({
        path: join(folder, `${name}-${size}-${colorScheme}.png`),
        fullPage: true,
      });
    }
  }
}
