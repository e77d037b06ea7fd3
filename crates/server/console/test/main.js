/**
 * @file Tests the console in headless Chromium against a real cluster of three nodes.
 *
 * Usage: node test/main.js RINGWOOD. The suites share the cluster, and the last one kills its nodes.
 */

import assert from "node:assert/strict";
import { after, describe, test } from "node:test";
import { access } from "./access.js";
import { collections } from "./collections.js";
import { data } from "./data.js";
import { diagnostics } from "./diagnostics.js";
import { failures } from "./failures.js";
import { functions } from "./functions.js";
import { operations } from "./operations.js";
import { regions } from "./regions.js";
import { sets } from "./sets.js";
import { standbys } from "./standbys.js";
import { launch, newTab, signIn } from "./support/browser.js";
import { Cluster } from "./support/cluster.js";
import { undo } from "./undo.js";
import { views } from "./views.js";

const [cluster, browser] = await Promise.all([
  Cluster.start(process.argv[2], { zones: ["a", "b", "c"], partitions: 16 }),
  launch(),
]);

// A new tab takes as long as a whole test, so most tests share this one.
const shared = await newTab(browser, cluster.url);
await signIn(shared, cluster.token);

/**
 * Defines a test of a page. With an address, it gets the shared tab of an administrator, freshly
 * loaded. Without one, it gets a new blank tab. The test also fails if the tab records a violation.
 */
function pageTest(name, address, body) {
  test(name, async () => {
    const page = address ? shared : await newTab(browser, cluster.url);
    try {
      if (address) {
        await page.evaluate((hash) => history.replaceState(null, "", hash), address);
        await page.reload();
        await page.getByRole("heading", { level: 1 }).waitFor();
      }
      await body(page);
      assert.deepEqual(page.violations, []);
    } catch (error) {
      const shown = await page.locator("main, dialog").allInnerTexts();
      console.error(`${name}: the page shows:\n${shown}`, page.violations.splice(0));
      throw error;
    } finally {
      if (!address) await page.context().close();
    }
  });
}

describe("console", () => {
  after(async () => {
    await browser.close();
    cluster.stop();
  });
  for (const suite of [
    functions,
    access,
    data,
    undo,
    collections,
    sets,
    views,
    diagnostics,
    regions,
    standbys,
    operations,
    failures,
  ]) {
    describe(suite.name, () => suite(cluster, pageTest));
  }
});
