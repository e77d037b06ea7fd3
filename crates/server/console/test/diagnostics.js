/** @file The pages that explain a slow cluster: nodes, shards, events and the slow log. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { axis } from "../src/ui/axis.js";
import { CHARTS } from "../src/pages/nodes/charts.js";
import { signIn } from "./support/browser.js";
import { until } from "./support/cluster.js";
import { press, row, sees } from "./support/page.js";

export function diagnostics(cluster, pageTest) {
  test("one spike does not flatten the latency chart", () => {
    const scale = CHARTS.find(({ title }) => title === "Latency");
    const { ticks, height } = axis([0, 0.001, 0.004, 9], scale);
    assert.deepEqual(ticks, [0.001, 0.01, 0.1, 1, 10]);
    assert.ok(height(0.004) - height(0.001) > 0.1 && height(9) <= 1 && height(0) === 0);
    assert.equal(axis([], scale).ticks.length, 3);
  });

  test("every line of a chart is a series of the server", async () => {
    const { series } = await cluster.call("GET", "v1/cluster/history");
    const { stats } = await cluster.call("GET", "v1/cluster/node-stats");
    const drawn = CHARTS.flatMap(({ lines }) => lines.map(({ name }) => name));
    assert.deepEqual(drawn.sort(), Object.keys({ ...series, ...stats.series }).sort());
  });

  pageTest(
    "a node's page shows its namespaces, peers, syncs and events",
    "#/nodes",
    async (page) => {
      await page.getByRole("link", { name: "n1" }).click();
      await until(
        "the namespace is listed",
        async () => (await cluster.put("default", "load", "x"), row(page, "default").isVisible()),
      );
      const peer = row(page.getByRole("table", { name: "Peers" }), "n2");
      await sees(peer, /\d [µm]s/);
      await peer.getByRole("link").click();
      await sees(page, "No client has sent this node");
      const syncs = page.getByRole("figure").filter({ hasText: "Sync latency" });
      assert.match(await syncs.locator(".blue .line").getAttribute("d"), /^M\d/);
      await sees(page.getByRole("table", { name: "Events" }), /^n2 /);
      await page.goto("#/nodes?name=<b>n9");
      await sees(page, "There is no such node");
    },
  );

  pageTest(
    "a new namespace appears among the shards, and once among the events",
    "#/shards",
    async (page) => {
      await cluster.call("POST", "v1/namespaces", {
        name: "observed",
        policy: { mode: "strong", shards: 2 },
      });
      await page.getByLabel("Filter").fill("observed ready");
      await page.getByRole("heading", { name: "2 shards", exact: true }).waitFor();
      assert.equal(await row(page, "observed").getByRole("link").count(), 2);
      await page.goto("#/events?filter=observed");
      await sees(row(page, "Namespace observed was created"), "n1, n2, n3");
      assert.equal(await page.locator("tbody tr").count(), 1);
    },
  );

  pageTest("a retired shard is neither counted nor ready", "#/events", async (page) => {
    const [sample] = (await cluster.call("GET", "v1/cluster/shards")).shards;
    const [start, middle] = [{ key: "" }, { key: "<b>m" }];
    const shards = [
      { role: "retired", bounds: { start } },
      { role: "serving", bounds: { start, end: middle } },
      { role: "serving", bounds: { start: middle } },
    ].map((one, shard) => ({ ...sample, ...one, shard, state: "ready" }));
    await page.route("**/v1/cluster/shards", (route) => route.fulfill({ json: { shards } }));
    await page.goto("#/shards");
    await page.getByRole("heading", { name: "2 shards, 1 retired" }).waitFor();
    assert.doesNotMatch(await row(page, "start to end").innerText(), /ready/i);
    await sees(page, "<b>m to end");
    await page.unroute("**/v1/cluster/shards");
  });

  pageTest("the widest table of shards fits 1,360 pixels", undefined, async (page) => {
    const [sample] = (await cluster.call("GET", "v1/cluster/shards")).shards;
    const voters = [0, 1, 2].map((index) => `ringwood-production-${index}`);
    const key = { key: "customer/".repeat(9) };
    const shard = {
      ...sample,
      ...{ namespace: "orders_".repeat(9), state: "moving", bounds: { start: key, end: key } },
      ...{ leader: voters[0], voters, wanted: voters, learners: voters },
      ...{ revision: String(2n ** 63n), term: 1234, lag: 1e6, keys: 1e9, bytes: 1e11 },
      split_failure: "a lease had keys in both halves",
    };
    await page.route("**/v1/cluster/shards", (route) =>
      route.fulfill({ json: { shards: [shard] } }),
    );
    await page.setViewportSize({ width: 1360, height: 800 });
    await signIn(page, cluster.token, "#/shards");
    await sees(page, "both halves");
    assert.equal(
      await page.locator(".table").evaluate((one) => one.scrollWidth - one.clientWidth),
      0,
    );
  });

  pageTest("the slow log names a frozen replica", "#/slow-log", async (page) => {
    const [frozen, id] = [cluster.nodes[2].process, "frozen-replica"];
    const headers = { Authorization: `Bearer ${cluster.token}`, "X-Request-Id": id };
    frozen.kill("SIGSTOP");
    setTimeout(() => frozen.kill("SIGCONT"), 1000);
    await fetch(`${cluster.url}/kv/slow?w=3`, { method: "PUT", headers, body: "x" });
    await page.getByLabel("Filter").fill(`${id} @127.0.0.1`);
    await press(row(page, "replica n3"), "put");
    await sees(page, id);
    await row(page.getByRole("table", { name: "Waits" }), "n3")
      .locator("rect")
      .first()
      .waitFor();
    await press(page, "Close");
    assert.equal(await page.getByRole("table", { name: "Waits" }).count(), 0);
  });
}
