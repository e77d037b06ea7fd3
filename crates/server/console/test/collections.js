/** @file Paging through, searching and editing Redis collections, in a namespace of `data.js`. */

import assert from "node:assert/strict";
import { attempt, keyAddress, press, row, sees, submit } from "./support/page.js";

export function collections(cluster, pageTest) {
  const path = (key) => `v1/namespaces/bank/collections/${key}`;
  const store = (type, elements) =>
    cluster.call("PUT", path(type), { type, encoding: "utf8", elements });
  const stored = async (type) =>
    (await cluster.call("GET", `${path(type)}?encoding=utf8`)).elements;

  /** Stores a collection under the name of its type, and shows it. */
  async function open(page, type, elements) {
    await store(type, elements);
    await page.goto(keyAddress("bank", type));
    await sees(page, `Redis ${type}`);
    return page.getByRole("region", { name: "Collection" });
  }

  pageTest("a list is paged and searched beyond its first part", "#/data", async (page) => {
    const view = await open(
      page,
      "list",
      Array.from({ length: 1200 }, (_, at) => ({ value: `job-${at}.` })),
    );
    await press(view, "Next");
    await sees(view, "job-99.");
    await view.getByLabel("Go to position").fill("1190");
    await page.keyboard.press("Enter");
    await sees(view, "job-1199.");
    await press(view, "Previous");
    await sees(view, "job-1140.");
    await view.getByLabel("Search elements").fill("JOB-110");
    await sees(view, "job-110.");
    assert.equal(await row(page, "job-").count(), 11);
    await view.getByLabel("Search elements").fill("absent");
    await sees(view, "No match");
  });

  pageTest("elements of each type are added, changed and removed", "#/data", async (page) => {
    for (const [type, first, fields, added] of [
      ["list", {}, {}, {}],
      ["set", {}, {}, {}],
      ["hash", { field: "a" }, { Field: "b" }, { field: "b" }],
      ["zset", { score: "1" }, { Score: "-2.5" }, { score: "-2.5" }],
    ]) {
      const view = await open(page, type, [{ ...first, value: "first" }]);
      await press(view, "Add element");
      await submit(page, "Save", { ...fields, Value: "second" });
      await press(row(page, "second"), "Edit");
      await submit(page, "Save", { Value: "<i>é" });
      await press(row(page, "first"), "Remove");
      await submit(page, "Remove element");
      assert.deepEqual(await stored(type), [{ ...added, value: "<i>é" }]);
    }
    await press(row(page, "<i>é"), "Edit");
    await attempt(page, "Save", { Score: "1,5" });
    await sees(page.getByRole("dialog"), "must be a number such as 1.5");
    await store("zset", [{ value: "<i>é", score: "7" }]);
    await attempt(page, "Save", { Score: "8" });
    await sees(page.getByRole("dialog"), "Nothing was saved");
    await press(page, "Cancel");
  });

  pageTest(
    "a stream shows its groups, and its entries are added and removed",
    "#/data",
    async (page) => {
      const view = await open(page, "stream", [
        { value: "5-0", stream: { record: "entry", fields: ["<b>name", "old"] } },
        { value: "mailers", stream: { record: "group", last_id: "4-0" } },
      ]);
      await sees(row(page, "mailers"), "4-0");
      await press(view, "Add element");
      await press(page, "Add field");
      await submit(page, "Save", { "Field 1": "a", "Value 1": "1", "Field 2": "b" });
      await press(row(page, "<b>name"), "Remove");
      await submit(page, "Remove element");
      const fields = (await stored("stream")).flatMap(({ stream }) => stream.fields ?? []);
      assert.deepEqual(fields, ["a", "1", "b", ""]);
      // The delete must carry the revision after the edits.
      await press(page, "Delete");
      await submit(page, "Delete key");
    },
  );
}
