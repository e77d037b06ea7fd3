/** @file The overview of a cluster with two regions. The reports of the real cluster are rewritten. */

import assert from "node:assert/strict";
import { signIn } from "./support/browser.js";
import { row, sees } from "./support/page.js";

const REGION = { state: "serving", replicas: 3, nodes: 3, nodes_reachable: 3, queued_bytes: 0 };

export function regions(cluster, pageTest) {
  pageTest("a cut is shown as one unreachable region, and then heals", undefined, async (page) => {
    let isCut = true;
    await page.route("**/v1/cluster/findings", async (route) => {
      const json = await cluster.call("GET", "v1/cluster/findings");
      const lags = (lag_seconds) => ({ lag_seconds, reported_lag_seconds: lag_seconds ?? 0 });
      const eu = { ...REGION, name: "eu", local: true, ...lags(isCut ? null : 0) };
      const us = { ...REGION, name: "<b>us", ...lags(isCut ? 42 : 0.25) };
      json.cluster.regions = [eu, isCut ? { ...us, nodes_reachable: 0 } : us];
      for (const node of json.nodes) node.region = node.name === "n3" ? us.name : eu.name;
      const message = "The region <b>us is unreachable";
      json.findings = isCut
        ? [{ kind: "region_unreachable", severe: true, message, action: "" }]
        : [];
      await route.fulfill({ json });
    });
    await signIn(page, cluster.token);
    const table = page.getByRole("table", { name: "Regions" });
    await sees(page, "The region <b>us is unreachable");
    await sees(row(table, "<b>us"), "42 s");
    await sees(row(table, "This node"), "unknown");
    await sees(row(page, "n3"), "<b>us");
    await sees(page, "Some requests fail");

    isCut = false;
    await sees(row(table, "<b>us"), "250 ms");
    assert.equal(await page.getByText("is unreachable").count(), 0);
  });
}
