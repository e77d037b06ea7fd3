/** @file The charts, the ring and the hot keys, and the behaviour that all pages share. */

import assert from "node:assert/strict";
import { signIn } from "./support/browser.js";
import { until } from "./support/cluster.js";
import { simulateLargeCluster } from "./support/large-cluster.js";
import { sees } from "./support/page.js";

export function views(cluster, pageTest) {
  pageTest("charts are full when the page opens, and follow each node", "#/data", async (page) => {
    const writes = async (query) =>
      (await cluster.call("GET", `v1/cluster/history${query}`)).series.writes_per_second;
    await until(
      "the history has writes",
      async () => (await cluster.put("default", "load", "x"), (await writes("")).some(Boolean)),
    );
    await page.goto("#/overview");
    const chart = page.getByRole("figure").filter({ hasText: "Requests per second" });
    const heights = async () => {
      const path = await chart.locator(".blue .line").getAttribute("d");
      return new Set(path.match(/ [\d.]+/g)).size;
    };
    assert.ok((await heights()) > 1);
    // All requests of these tests go through n1.
    await page.getByLabel("Show").selectOption("n2");
    await until("the chart of n2 is flat", async () => (await heights()) === 1);
    await chart.press("ArrowLeft");
    await sees(page.getByRole("figure").filter({ hasText: "Memory" }), /\d\d:\d\d:\d\d/);
  });

  pageTest(
    "the ring shows replicas by node and zone, and the leaders of shards",
    "#/ring",
    async (page) => {
      await sees(page, "Fully replicated");
      const labels = () => page.locator(".ring .labels text").allTextContents();
      assert.deepEqual(await labels(), ["n1", "n2", "n3"]);
      await page.getByRole("radio", { name: "Zones" }).check();
      assert.deepEqual(await labels(), ["a", "b", "c"]);

      const { partition, namespace } = (await cluster.call("GET", "v1/cluster/shards")).shards[1];
      const ring = page.getByRole("slider");
      await ring.press("Home");
      for (let step = 0; step < partition; step++) await ring.press("ArrowRight");
      await page.getByRole("heading", { name: `Partition ${partition}` }).waitFor();
      await sees(page, `Shard 1 of ${namespace} is led by n`);
      const { partitions } = await cluster.call("GET", "v1/cluster/partitions");
      assert.deepEqual(
        await page.locator(".copies strong").allInnerTexts(),
        partitions[partition].replicas,
      );
    },
  );

  pageTest(
    "the ring of 1,000 nodes has few elements, and finds a node",
    undefined,
    async (page) => {
      await signIn(page, cluster.token, "#/data");
      await simulateLargeCluster(page);
      await page.goto("#/ring");
      await sees(page, "984 more");
      await page.getByLabel("Find a node").fill("node-512");
      await page.getByRole("button", { name: "node-512" }).click();
      await page.locator(".tile.highlighted").first().waitFor({ state: "attached" });
      assert.ok((await page.locator("main *").count()) < 1000);
    },
  );

  pageTest("a hot key is listed, and links to its value", "#/hot-keys", async (page) => {
    await cluster.put("default", "<hot>", "popular");
    const link = page.getByRole("link", { name: "<hot>" });
    const items = Array(200).fill({ op: "get", key: "<hot>" });
    await until(
      "the key is hot",
      async () => (await cluster.call("POST", "v1/batch", { items }), link.isVisible()),
    );
    await link.click();
    await sees(page, "popular");
  });

  pageTest(
    "every page fits a narrow window, and the theme follows the system or the user",
    undefined,
    async (page) => {
      await signIn(page, cluster.token, "#/data");
      await page.setViewportSize({ width: 360, height: 700 });
      for (const link of await page.getByRole("navigation").getByRole("link").all()) {
        await link.click();
        await page.getByRole("heading", { name: await link.innerText(), level: 1 }).waitFor();
        await page.locator(".loading").waitFor({ state: "detached" });
        assert.equal(
          await page.evaluate(() => document.documentElement.scrollWidth),
          360,
          page.url(),
        );
      }
      const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
      const light = await background();
      await page.emulateMedia({ colorScheme: "dark" });
      assert.notEqual(await background(), light);
      await page.getByRole("radio", { name: "Light" }).check();
      await page.reload();
      assert.equal(await background(), light);
    },
  );

  pageTest(
    "a hidden tab sends no requests, and a live update keeps the focus",
    undefined,
    async (page) => {
      await signIn(page, cluster.token, "#/data");
      await page.clock.install();
      await page.reload();
      await page.getByRole("link", { name: "default" }).focus();
      const setHidden = (hidden) =>
        page.evaluate((hidden) => {
          Object.defineProperty(document, "hidden", { value: hidden, configurable: true });
          document.dispatchEvent(new Event("visibilitychange"));
        }, hidden);
      await setHidden(true);
      await cluster.call("POST", "v1/namespaces", { name: "zebra" });
      await page.evaluate(() => {
        const original = fetch;
        globalThis.requests = 0;
        globalThis.fetch = (...all) => (globalThis.requests++, original(...all));
      });
      await page.clock.runFor(60_000);
      assert.equal(await page.evaluate(() => globalThis.requests), 0);
      await setHidden(false);
      await sees(page, "zebra");
      assert.equal(await page.evaluate(() => document.activeElement.textContent), "default");
    },
  );
}
