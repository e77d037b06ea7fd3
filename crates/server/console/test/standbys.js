/** @file The role of a namespace in the list and in the key browser. */

import assert from "node:assert/strict";
import { row, sees } from "./support/page.js";

export function standbys(cluster, pageTest) {
  pageTest(
    "a standby shows its role, and explains that it refuses edits",
    "#/data",
    async (page) => {
      const { uid } = await cluster.call("POST", "v1/namespaces", { name: "replica" });
      const source = { feeder: "mirror", urls: ["http://a.example"], namespace: "orders" };
      await cluster.call("PUT", "v1/namespaces/replica/role", {
        expected: { uid, term: 0 },
        role: { state: "standby", ...source, is_loading: false },
      });
      try {
        await sees(row(page, "replica"), "Standby, lag unknown");
        await page.getByRole("link", { name: "replica" }).click();
        await sees(page, "from orders at http://a.example through a mirror");
        await sees(page, "ringwood namespace promote replica");
        assert.equal(await page.getByRole("button", { name: "New key" }).count(), 0);
      } finally {
        await cluster.call("DELETE", "v1/namespaces/replica?purge=true");
      }
    },
  );
}
