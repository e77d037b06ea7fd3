/** @file The conversions that need no browser. */

import assert from "node:assert/strict";
import { test } from "node:test";
import { fromBase64, fromHex, toBase64, toHex, toText } from "../src/lib/bytes.js";
import { bytes, duration } from "../src/lib/format.js";
import { indentJson } from "../src/lib/json.js";
import { Geometry } from "../src/pages/ring/geometry.js";

export function functions() {
  test("all bytes survive base64 and hex", () => {
    const all = Uint8Array.from({ length: 20_000 }, (_, index) => index * 7);
    assert.equal(toBase64(all), Buffer.from(all).toString("base64url"));
    assert.deepEqual(fromBase64(toBase64(all)), all);
    assert.deepEqual(fromHex(toHex(all)), all);
    assert.deepEqual(["f", "0x1f", "zz"].map(fromHex), [undefined, undefined, undefined]);
  });

  test("text keeps its byte order mark, and other encodings are not text", () => {
    assert.equal(toText(Buffer.from("\ufeffa")), "\ufeffa");
    assert.equal(toText(Buffer.from("\ufeffa", "utf16le")), undefined);
  });

  test("indented JSON keeps large numbers, the order of fields, and strings", () => {
    const indented =
      '{\n  "2": [\n    18446744073709551615,\n    {}\n  ],\n  "1": "a, \\"b\\": ["\n}';
    assert.equal(indentJson('{"2":[18446744073709551615,{}] ,"1":"a, \\"b\\": ["}'), indented);
    assert.equal(indentJson("{broken"), undefined);
  });

  test("sizes and durations take their natural unit", () => {
    assert.deepEqual([0, 999, 1536, 5 << 20].map(bytes), ["0 B", "999 B", "1.5 KiB", "5 MiB"]);
    assert.deepEqual([16e-6, 0.25, 90, 3600, 604_800].map(duration), [
      "16 µs",
      "250 ms",
      "90 s",
      "60 min",
      "7 days",
    ]);
  });

  test("the point of a partition leads back to that partition", () => {
    const geometry = new Geometry(4096, [{ startsGroup: true }]);
    for (let partition = 0; partition < 4096; partition++) {
      const [x, y] = geometry
        .point(partition + 0.5, geometry.radii[0])
        .split(" ")
        .map(Number);
      assert.equal(geometry.partitionAt(x, y), partition);
    }
    assert.equal(geometry.partitionAt(0, 0), undefined);
  });
}
