/**
 * @file Measures the three targets of the console: the size and speed of the first page, the ring view
 * of a very large cluster, and the CPU time that an open console costs a node.
 *
 * Usage: node bench/console/measure.mjs RINGWOOD [SECONDS]
 *
 * It needs Linux, Chromium, and `npm ci` in crates/server/console. SECONDS is the length of each CPU
 * measurement, by default 60.
 */

import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { launch, newTab, signIn } from "../../crates/server/console/test/support/browser.js";
import { Cluster } from "../../crates/server/console/test/support/cluster.js";
import { simulateLargeCluster } from "../../crates/server/console/test/support/large-cluster.js";

/** @import { Page } from "playwright-core" */

const ROUNDS = 5;
const NETWORKS = {
  loopback: { latency: 0, downloadThroughput: -1 },
  "50 ms and 10 Mbit/s": { latency: 50, downloadThroughput: 10e6 / 8 },
};

const [binary, seconds = "60"] = process.argv.slice(2);
const cluster = await Cluster.start(binary, { zones: ["a", "b", "c"], partitions: 256 });
await cluster.call("POST", "v1/namespaces", {
  name: "strong",
  policy: { mode: "strong", shards: 16 },
});
const browser = await launch();
const page = await newTab(browser, cluster.url);
await signIn(page, cluster.token);

await sleep(seconds * 1000);
await measureCpu();
await measureFirstPage();
await measureLargeRing();
await browser.close();
process.exit();

/** A new cluster is busy for a while, so these measurements start after a pause. */
async function measureCpu() {
  for (const address of ["./#/ring", "./#/overview", "about:blank"]) {
    await page.goto(address);
    await sleep(5000);
    const before = cluster.nodes.map(cpuSeconds);
    await sleep(seconds * 1000);
    const shares = cluster.nodes.map(
      (node, index) => (100 * (cpuSeconds(node) - before[index])) / seconds,
    );
    console.log(
      `CPU of n1, n2, n3 with ${address}: ${shares.map((share) => `${share.toFixed(2)} %`).join(", ")}`,
    );
  }
}

/** Loads the overview with an empty cache, until its charts have been painted. */
async function measureFirstPage() {
  const session = await page.context().newCDPSession(page);
  await session.send("Network.enable");
  await page.addInitScript(recordFirstPaintOf, ".chart .line");
  for (const [name, conditions] of Object.entries(NETWORKS)) {
    await session.send("Network.emulateNetworkConditions", {
      offline: false,
      uploadThroughput: -1,
      ...conditions,
    });
    const loads = [];
    for (let round = 0; round < ROUNDS; round++) {
      await session.send("Network.clearBrowserCache");
      loads.push(await load("./#/overview"));
    }
    const [time, bytes] = [
      median(loads.map((one) => one.time)),
      median(loads.map((one) => one.bytes)),
    ];
    console.log(
      `First page over ${name}: ${time.toFixed(0)} ms, ${(bytes / 1000).toFixed(0)} KB with headers`,
    );
  }
  await session.send("Network.emulateNetworkConditions", {
    offline: false,
    uploadThroughput: -1,
    ...NETWORKS.loopback,
  });
}

async function measureLargeRing() {
  await simulateLargeCluster(page);
  await page.addInitScript(recordFirstPaintOf, ".ring .tile");
  const loads = [];
  for (let round = 0; round < ROUNDS; round++) loads.push((await load("./#/ring")).time);
  console.log(
    `Ring of 1,000 nodes and 4,096 partitions: painted after ${median(loads).toFixed(0)} ms`,
  );
  const actions = {
    "next partition": () =>
      document
        .querySelector(".ring")
        .dispatchEvent(new KeyboardEvent("keydown", { key: "ArrowRight" })),
    "highlight a node": () => document.querySelector(".node").click(),
    "other tracks": () => document.querySelector("main input[type=radio]:not(:checked)").click(),
  };
  for (const [name, action] of Object.entries(actions)) {
    const times = [];
    for (let round = 0; round < 4 * ROUNDS; round++) times.push(await timeToPaint(page, action));
    console.log(
      `  ${name}: median ${median(times).toFixed(0)} ms, at most ${Math.max(...times).toFixed(0)} ms`,
    );
  }
}

/**
 * @param {string} address
 * @returns {Promise<{ time: number, bytes: number }>}
 */
async function load(address) {
  await page.goto("about:blank");
  await page.goto(address, { waitUntil: "commit" });
  return (
    await page.waitForFunction(() => globalThis.firstPaint, null, { polling: 200 })
  ).jsonValue();
}

/**
 * Runs in the page. Records the time and the transferred bytes when `selector` is first painted.
 *
 * @param {string} selector
 */
function recordFirstPaintOf(selector) {
  const observer = new MutationObserver(() => {
    if (!document.querySelector(selector)) return;
    observer.disconnect();
    requestAnimationFrame(() =>
      setTimeout(() => {
        const bytes = performance
          .getEntries()
          .reduce((sum, entry) => sum + (entry.transferSize ?? 0), 0);
        globalThis.firstPaint = { time: performance.now(), bytes };
      }),
    );
  });
  observer.observe(document, { childList: true, subtree: true });
}

/**
 * Returns the milliseconds from the start of an action until the frame after the one that shows it.
 *
 * @param {Page} tab
 * @param {() => unknown} action Runs in the page.
 * @returns {Promise<number>}
 */
async function timeToPaint(tab, action) {
  await sleep(200);
  const handle = await tab.evaluateHandle(`(${action})`);
  return tab.evaluate(async (run) => {
    const start = performance.now();
    run();
    await new Promise(requestAnimationFrame);
    await new Promise(requestAnimationFrame);
    return performance.now() - start;
  }, handle);
}

/**
 * Returns the user and system time of a node, which Linux counts in hundredths of a second.
 *
 * @param {{ process: { pid: number } }} node
 */
function cpuSeconds({ process: { pid } }) {
  const [user, system] = readFileSync(`/proc/${pid}/stat`, "utf8")
    .split(") ")[1]
    .split(" ")
    .slice(11, 13);
  return (Number(user) + Number(system)) / 100;
}

/** @param {number[]} values */
function median(values) {
  return values.toSorted((a, b) => a - b)[values.length >> 1];
}
