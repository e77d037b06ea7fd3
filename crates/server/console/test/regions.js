/** @file The overview of a cluster with two regions. The reports of the real cluster are rewritten. */

import assert from "node:assert/strict";
import { signIn } from "./support/browser.js";
import { row, sees } from "./support/page.js";

const REGION = { state: "serving", replicas: 3, nodes: 3, nodes_reachable: 3, queued_bytes: 0 };

export function regions(cluster, pageTest) {
  pageTest("a cut is shown as one unreachable region, and then heals", undefined, async (page) => {
    let isCut = true;
    const rewrite = (path, change) =>
      page.route(`**/v1/cluster${path}`, async (route) =>
        route.fulfill({ json: change(await cluster.call("GET", `v1/cluster${path}`)) }),
      );
    await rewrite("", (summary) => {
      const lags = (lag_seconds) => ({ lag_seconds, reported_lag_seconds: lag_seconds ?? 0 });
      const eu = { ...REGION, name: "eu", local: true, ...lags(isCut ? null : 0) };
      const us = { ...REGION, name: "<b>us", ...lags(isCut ? 42 : 0.25) };
      return { ...summary, regions: [eu, isCut ? { ...us, nodes_reachable: 0 } : us] };
    });
    await rewrite("/nodes", ({ nodes }) => {
      const remote = { region: "<b>us", state: isCut ? "down" : "healthy" };
      const place = (node) => ({ ...node, ...(node.name === "n3" ? remote : { region: "eu" }) });
      return { nodes: nodes.map(place) };
    });
    await signIn(page, cluster.token);
    const table = page.getByRole("table", { name: "Regions" });
    await sees(page, "The region <b>us is unreachable");
    await sees(row(table, "<b>us"), "42 s");
    await sees(row(table, "This node"), "unknown");
    await sees(row(page, "n3"), "<b>us");
    assert.equal(await page.getByText("n3 is down").count(), 0);

    isCut = false;
    await sees(row(table, "<b>us"), "250 ms");
    assert.equal(await page.getByText("is unreachable").count(), 0);
  });
}
