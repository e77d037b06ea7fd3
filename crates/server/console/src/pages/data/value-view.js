/** @file Shows a value as text, as indented JSON or as a hex dump. */

import { hexDump, toText } from "../../lib/bytes.js";
import { h, replace } from "../../lib/dom.js";
import { bytes } from "../../lib/format.js";
import { indentJson } from "../../lib/json.js";
import { button, segmented } from "../../ui/controls.js";

/** A view shows this many characters or bytes. Laying out megabytes would freeze the page. */
const SHOWN_MAX = 64 << 10;
/** Control characters other than tabs and line ends. */
const BINARY = /[^\P{Cc}\t\r\n]/u;

/**
 * @param {Uint8Array<ArrayBuffer>} value
 * @param {Uint8Array} key Names the downloaded file.
 */
export function valueView(value, key) {
  const text = toText(value);
  const json = text !== undefined && value.length <= 16 * SHOWN_MAX ? indentJson(text) : undefined;
  /** @type {Record<string, string | undefined>} */
  const texts = { Text: text, JSON: json };
  const views = [...Object.keys(texts).filter((view) => texts[view] !== undefined), "Hex"];
  const [output, note] = [
    h("pre", { class: "value", tabindex: 0, "aria-label": "Value" }),
    h("small"),
  ];

  /** @param {string} view */
  function show(view) {
    const whole = texts[view];
    output.classList.toggle("hex", whole === undefined);
    replace(output, whole?.slice(0, SHOWN_MAX) ?? hexDump(value.subarray(0, SHOWN_MAX)));
    const isCut = (whole ?? value).length > SHOWN_MAX;
    replace(
      note,
      isCut && `Only the start is shown. Download the value to get all ${bytes(value.length)}.`,
    );
  }

  const first = /^[[{]/.test(json ?? "")
    ? "JSON"
    : text === undefined || BINARY.test(text)
      ? "Hex"
      : "Text";
  show(first);
  const save = button("Download", () => download(value, key), { style: "small" });
  return h(
    "div",
    { class: "value-view" },
    h("div", { class: "toolbar" }, segmented("View", views, first, show), save),
    output,
    note,
  );
}

/**
 * @param {Uint8Array<ArrayBuffer>} value
 * @param {Uint8Array} key
 */
function download(value, key) {
  // With the stored content type, a browser could open the value as a page of this origin.
  const href = URL.createObjectURL(new Blob([value], { type: "application/octet-stream" }));
  h("a", { href, download: toText(key)?.split("/").at(-1) || "value" }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
