/** @file The console while nodes fail. These tests destroy the cluster. */

import { attempt, keyAddress, press, row, sees } from "./support/page.js";

export function failures(cluster, pageTest) {
  pageTest("a killed node is reported, and the ring heals", "#/overview", async (page) => {
    await sees(page, "Nothing needs attention");
    await cluster.kill("n3");
    await sees(page, "Down: n3.");
    await sees(page, "8 of 16 partitions are under-replicated");
    await sees(row(page, "n3"), "Down");
    await sees(page, "No current figures from n3");
    await row(page, "n3").getByRole("link").click();
    await sees(page, "No response from n3");
    await sees(row(page, "n3 is down"), "Warning");
    await sees(page.locator("code"), "ringwood cluster remove n3");
    // The placement does not guarantee that n3 is a voter.
    const [sample] = (await cluster.call("GET", "v1/cluster/shards")).shards;
    const json = { shards: [{ ...sample, voters: ["n1", "n2", "n3"] }] };
    await page.route("**/v1/cluster/shards", (route) => route.fulfill({ json }));
    await page.goto("#/shards");
    await sees(page.getByRole("table", { name: "Shards" }), "n1, n2, n3 is down");
    await page.unroute("**/v1/cluster/shards");
    await page.goto("#/overview");

    await page.getByRole("link", { name: "Show the ring" }).first().click();
    await sees(page, "8 under-replicated");
    await page.locator(".ring .tile.down").first().waitFor({ state: "attached" });
    await cluster.call("POST", "v1/cluster/remove", { node: "n3" });
    await sees(page, "Fully replicated");
    await sees(page.getByRole("button", { name: "n4" }), "16 partitions");
  });

  pageTest(
    "without its node, the console keeps the last state and admits doubt",
    "#/ring",
    async (page) => {
      await sees(page, "Fully replicated");
      await page.goto(keyAddress("default", "precious"));
      await press(page, "Edit");
      await page.route("**/kv/?*", (route) =>
        route.request().method() === "PUT" ? route.abort() : route.fallback(),
      );
      await attempt(page, "Save");
      await sees(page, "may or may not have been applied");

      await page.goto("#/ring");
      await sees(page, "Fully replicated");
      await cluster.kill("n1");
      await sees(page, "does not respond");
      await sees(page, "This page shows the state at");
      await sees(page.locator(".stale"), "Fully replicated");
      await page.getByRole("link", { name: "Tokens" }).click();
      await sees(page, "The page could not be loaded");
    },
  );
}
