// The change feed, against the node that `.ci/clients` starts.
import assert from "node:assert/strict";
import { mkdtempDisposableSync, readFileSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { Client, Op } from "ringwood";

const { TEST_URL: url, TEST_TOKEN: token, TEST_CA } = process.env;
const client = new Client(url, { token, ca: readFileSync(TEST_CA), timeoutMs: 60_000 });

after(() => client.close());

let namespaces = 0;
const create = (policy) =>
  client.ensureNamespace(`node-feed-${namespaces++}`, { keepChangesSeconds: 3600, ...policy });

/** Returns the latest event of each key and element, and the last cursor. */
async function drain(kv, options) {
  const events = {};
  for (let { cursor } = options; ;) {
    const page = await kv.changes({ ...options, cursor });
    for (const event of page.events) events[event.element ?? event.key] = event;
    cursor = page.cursor;
    if (page.caughtUp) return { events, cursor };
  }
}

test("a feed has the present keys, and then their changes", async () => {
  for (const mode of ["eventual", "strong"]) {
    const kv = await create({ mode });
    await kv.batch(["a/1", "a/2", "a/3", "b"].map((key) => Op.put(key, "old")));
    const first = await drain(kv, { prefix: "a/", fromAll: true, pageSize: 2 });
    assert.deepEqual(Object.keys(first.events).sort(), ["a/1", "a/2", "a/3"]);
    await kv.batch([Op.put("a/1", "new", { ttlSeconds: 600 }), Op.delete("a/2"), Op.delete("b")]);
    const { events } = await drain(kv, { prefix: "a/", cursor: first.cursor });
    const [{ text, expiresAt }] = events["a/1"].entries;
    assert.ok(text === "new" && expiresAt > new Date());
    assert.deepEqual([events["a/2"].deleted, events.b], [true, undefined]);
    const parts = await Promise.all(
      [1, 2].map((number) => drain(kv, { fromAll: true, part: [number, 2], keysOnly: true })),
    );
    const present = parts.flatMap((one) => Object.values(one.events)).filter((one) => !one.deleted);
    assert.deepEqual(present.map(({ key }) => key).sort(), ["a/1", "a/3"]);
  }
});

test("a feed has siblings, counters and elements", async () => {
  async function eventsOf(conflicts, write) {
    const kv = await create({ conflicts });
    const { cursor } = await kv.changes();
    await write(kv);
    return (await drain(kv, { cursor })).events;
  }
  const siblings = await eventsOf("siblings", (kv) =>
    kv.put("k", "a").then(() => kv.put("k", "b")),
  );
  assert.equal(siblings.k.entries.map(({ text }) => text).join(), "b,a");
  const counters = await eventsOf("pn-counter", (kv) => kv.increment("k", 2n ** 60n + 1n));
  assert.equal(counters.k.counter, 2n ** 60n + 1n);
  const { tea } = await eventsOf("or-set", (kv) => kv.changeSet("k", { add: ["tea"] }));
  assert.deepEqual([tea.key, tea.deleted], ["k", false]);
  const off = await create({ keepChangesSeconds: null });
  await assert.rejects(off.changes(), { code: "CHANGES_NOT_KEPT" });
});

test("a follower repeats only its unfinished page, and ends with its signal", async () => {
  using folder = mkdtempDisposableSync(join(tmpdir(), "ringwood-"));
  const [kv, cursorFile] = [await create(), join(folder.path, "cursor")];
  async function nextKeys(feed) {
    for await (const { events } of feed) if (events.length) return events.map(({ key }) => key);
  }
  const feed = kv.followChanges({ cursorFile, cursor: (await kv.changes()).cursor });
  for (const key of ["first", "second"]) {
    await kv.put(key, "v");
    assert.deepEqual(await nextKeys(feed), [key]);
  }
  assert.deepEqual(await nextKeys(kv.followChanges({ cursorFile })), ["second"]);
  const idle = kv.followChanges({ cursor: feed.cursor, signal: AbortSignal.timeout(50) });
  assert.equal(await nextKeys(idle), undefined);
  writeFileSync(cursorFile, "");
  await assert.rejects(nextKeys(kv.followChanges({ cursorFile })), /has no cursor/);
});

test("a bad part or cursor file fails before the first page", async () => {
  const kv = await create();
  await assert.rejects(kv.changes({ part: "1/2" }), /pair of integers/);
  const feed = kv.followChanges({ cursorFile: "missing/cursor" });
  await assert.rejects(feed[Symbol.asyncIterator]().next(), { code: "ENOENT" });
});
