/** @file Signing in and out, and the limits of each role. */

import assert from "node:assert/strict";
import { signIn } from "./support/browser.js";
import { attempt, button, keyAddress, press, row, sees, submit } from "./support/page.js";

const menu = (page) => page.getByRole("navigation").getByRole("link").allInnerTexts();

export function access(cluster, pageTest) {
  const issue = async (name, role, scope) =>
    (await cluster.call("POST", "v1/tokens", { name, role, ...scope })).token;

  pageTest(
    "a wrong token is refused, and the right one lasts until signing out",
    undefined,
    async (page) => {
      await page.goto("../ui");
      for (const wrong of ["0123456789abcdef", "tökén ☃"]) {
        await page.reload();
        await page.getByLabel("Token").fill(wrong);
        await press(page, "Sign in");
        await sees(page, "does not accept this token");
      }
      await page.getByLabel("Token").fill(` ${cluster.token} `);
      await press(page, "Sign in");
      await sees(page, "3 nodes, as seen by n1");
      await page.reload();
      await sees(page, "3 nodes, as seen by n1");
      await page.getByRole("link", { name: "Tokens" }).click();
      await press(page, "Sign out");
      await page.getByLabel("Token").waitFor();
      assert.equal(page.url(), `${cluster.url}/ui/`);
      assert.deepEqual(
        await page.evaluate(() => [sessionStorage.length, localStorage.length]),
        [0, 0],
      );
    },
  );

  pageTest("a monitor sees the cluster, and no keys or actions", undefined, async (page) => {
    await signIn(page, await issue("watcher", "monitor"));
    await sees(page, "Nothing needs attention");
    assert.deepEqual(await menu(page), [
      "Overview",
      "Nodes",
      "Ring",
      "Shards",
      "Events",
      "Namespaces",
      "Slow log",
      "Backups",
    ]);
    for (const [address, text] of [
      ["#/data", "Last write wins"],
      ["#/backups", "Recent jobs"],
      ["#/tokens", "This token cannot open this page"],
    ]) {
      await page.goto(address);
      await sees(page, text);
      assert.equal(await page.locator("main :is(a, button)").count(), 0, address);
    }
  });

  pageTest("a reader sees values and cannot change them", undefined, async (page) => {
    await cluster.put("default", "notice", "read me");
    await signIn(page, await issue("auditor", "reader"), keyAddress("default", "notice"));
    await sees(page, "read me");
    assert.deepEqual(await menu(page), ["Namespaces", "Hot keys", "Slow log"]);
    for (const name of ["New key", "Edit", "Delete"])
      assert.equal(await button(page, name).count(), 0, name);
  });

  pageTest("a tenant sees only its namespace and prefix", undefined, async (page) => {
    await cluster.call("POST", "v1/namespaces", { name: "shared" });
    await cluster.put("shared", "ours/1", "visible");
    await cluster.put("shared", "theirs/1", "hidden");
    await signIn(page, await issue("tenant", "writer", { namespace: "shared", prefix: "ours/" }));
    await row(page, "shared").waitFor();
    assert.deepEqual(await page.getByRole("main").getByRole("link").allInnerTexts(), ["shared"]);
    assert.deepEqual(await menu(page), ["Namespaces", "Slow log"]);
    await page.getByRole("link", { name: "shared" }).click();
    await press(page, "ours/1");
    await sees(page, "visible");
    await press(page, "Edit");
    await submit(page, "Save", { Value: "changed" });
    await sees(page, "changed");
    await page.getByLabel("Key prefix").fill("theirs/");
    await sees(page, /limited to the keys that start with|No key has this prefix/);

    // The text of an edit survives the end of the session.
    await press(page, "Edit");
    await cluster.call("DELETE", "v1/tokens/tenant");
    await attempt(page, "Save", { Value: "unsaved" });
    await sees(page, "expired or was revoked");
    assert.equal(await page.getByRole("textbox", { name: "Value" }).inputValue(), "unsaved");
  });

  pageTest("a token for a certificate shows its name and no secret", undefined, async (page) => {
    await signIn(page, cluster.token, "#/tokens");
    await press(page, "New token");
    await submit(page, "Create", {
      Name: "billing",
      "Client certificate": "<b>billing</b>",
      Issuer: `sha256:${"ab".repeat(32)}`,
    });
    await sees(page, "Created billing");
    await row(page, "<b>billing</b>").waitFor();
    assert.equal(await page.getByRole("dialog").count(), 0);
  });

  pageTest(
    "a new token is shown once, and revoking it signs its user out",
    undefined,
    async (page) => {
      await signIn(page, cluster.token, "#/tokens");
      await press(page, "New token");
      await submit(page, "Create", {
        Name: "temporary",
        Role: { choose: "admin" },
        "Lifetime in days": "2",
      });
      const token = await page.getByRole("dialog").getByLabel("Token").inputValue();
      await page.keyboard.press("Escape");
      await submit(page, "Done");
      const { tokens } = await cluster.call("GET", "v1/tokens");
      const { created_at, expires_at } = tokens.find(({ name }) => name === "temporary");
      assert.equal(Math.round((expires_at - created_at) / 3_600_000), 48);
      assert.ok(!(await page.content()).includes(token));

      await press(page, "Sign out");
      await signIn(page, token, "#/tokens");
      await press(page, "Revoke temporary");
      await sees(page, "This is your own token");
      await submit(page, "Revoke token");
      await sees(page, "expired or was revoked");
    },
  );
}
