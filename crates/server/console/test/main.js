/**
 * @file Tests the console in headless Chromium against a real cluster of three nodes.
 *
 * Usage: node test/main.js RINGWOOD. The suites share the cluster, and the last one kills its nodes.
 */

import assert from "node:assert/strict";
import { after, describe, test } from "node:test";
import { access } from "./access.js";
import { data } from "./data.js";
import { failures } from "./failures.js";
import { functions } from "./functions.js";
import { operations } from "./operations.js";
import { launch, newTab, signIn } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";
import { views } from "./views.js";

const [cluster, browser] = await Promise.all([
  Cluster.start(process.argv[2], { zones: ["a", "b", "c"], partitions: 16 }),
  launch(),
]);

/**
 * Defines a test that gets a new tab. With an address, the tab is signed in as an administrator and
 * shows that page. The test also fails if the tab records a violation.
 */
function pageTest(name, address, body) {
  test(name, async () => {
    const page = await newTab(browser, cluster.url);
    try {
      if (address !== undefined) await signIn(page, cluster.token, address);
      await body(page);
      assert.deepEqual(page.violations, []);
    } catch (error) {
      console.error(
        `${name}: the page shows:\n${await page.locator("main, dialog").allInnerTexts()}`,
        page.violations,
      );
      throw error;
    } finally {
      await page.context().close();
    }
  });
}

describe("console", () => {
  after(async () => {
    await browser.close();
    cluster.stop();
  });
  for (const suite of [functions, access, data, views, operations, failures]) {
    describe(suite.name, () => suite(cluster, pageTest));
  }
});
