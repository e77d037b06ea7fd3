/** @file The trash, and the past versions of a key. */

import assert from "node:assert/strict";
import { attempt, button, keyAddress, press, row, sees, submit } from "./support/page.js";

export function undo(cluster, pageTest) {
  async function create(name, text) {
    await cluster.call("POST", "v1/namespaces", { name });
    const items = [{ op: "put", key: "k", value: text }];
    await cluster.call("POST", `v1/namespaces/${name}/batch?encoding=utf8&w=3`, { items });
  }
  const dropped = async (name) =>
    (await cluster.call("GET", "v1/trash")).namespaces.filter((one) => one.name === name).length;

  pageTest("the chosen entry of the trash is brought back or purged", "#/data", async (page) => {
    for (const text of ["a", "bb", "ccc"]) {
      await create("shop", text);
      await cluster.call("DELETE", "v1/namespaces/shop");
    }
    await create("shop", "new");
    await page.reload();
    await sees(page, /It holds \d+ namespaces with about/);
    const entry = (size) => row(page.getByRole("table", { name: "Trash" }), size);

    await press(entry("~2 B"), "Undrop shop");
    await attempt(page, "Undrop namespace");
    await sees(page.getByRole("dialog").getByRole("alert"), /./);
    await submit(page, "Undrop namespace", { Name: "shop-old" });
    await entry("~2 B").waitFor({ state: "detached" });
    assert.equal(String((await cluster.get("shop-old", "k")).bytes), "a");

    await press(entry("~4 B"), "Purge shop");
    await submit(page, "Purge namespace", { "Type shop to confirm": "shop" });
    await entry("~4 B").waitFor({ state: "detached" });
    await press(entry("~3 B"), "Undrop shop");
    await submit(page, "Undrop namespace", { "If the name is in use": { choose: "replace" } });
    assert.equal(String((await cluster.get("shop", "k")).bytes), "new");
    await submit(page, "Replace namespace", { "Type shop to confirm": "shop" });
    assert.equal(String((await cluster.get("shop", "k")).bytes), "bb");
  });

  pageTest("a drop promises an undo only if the data is kept", "#/data", async (page) => {
    await press(page, "Drop shop-old");
    await sees(page, "You can bring its keys back for up to 24 h");
    await page.getByRole("dialog").getByLabel("Data").selectOption("purge");
    await sees(page, "It cannot be undone");
    await submit(page, "Drop namespace", { "Type shop-old to confirm": "shop-old" });
    assert.equal(await dropped("shop-old"), 0);

    await cluster.call("PUT", "v1/cluster/settings", { trash_period: 0 });
    await press(page, "Drop shop");
    await sees(page, "It cannot be undone");
    await submit(page, "Drop namespace", { "Type shop to confirm": "shop" });
    await sees(page, "The trash is off");
  });

  pageTest("the versions of a deleted key are found and read", "#/data", async (page) => {
    const policy = { mode: "strong", keep_versions_seconds: 3600 };
    await cluster.call("POST", "v1/namespaces", { name: "prices", policy });
    const { revision } = await cluster.put("prices", "a/../b", "<b>first");
    for (let index = 0; index < 10; index++) await cluster.put("prices", "a/../b", "later");
    await page.goto(keyAddress("prices", "a/../b"));
    await press(page, "Delete");
    await sees(page, "Its value stays among the versions for 60 min");
    await submit(page, "Delete key");

    await press(page, "Find versions");
    await submit(page, "Show versions", { Key: "a/../b" });
    const versions = page.getByRole("table", { name: "Versions" });
    await sees(versions.getByRole("row").nth(1), "Deleted");
    await press(page, "Show older");
    await press(row(versions, "8 B"), `View revision ${revision}`);
    assert.equal(await page.locator("pre").innerText(), "<b>first");
    assert.equal(await versions.getByRole("button").count(), 11);
    assert.equal(await button(page, "Show older").count(), 0);
  });

  pageTest("the policy editor asks before it discards versions", "#/data", async (page) => {
    const kept = async () =>
      (await cluster.call("GET", "v1/namespaces/prices")).policy.keep_versions_seconds;
    await press(page, "Edit policy of prices");
    await submit(page, "Save policy", { "Version history in seconds": "" });
    assert.equal(await kept(), 3600);
    await submit(page, "Save and discard");
    assert.equal(await kept(), undefined);
    await cluster.call("DELETE", "v1/namespaces/prices?purge=true");
  });
}
