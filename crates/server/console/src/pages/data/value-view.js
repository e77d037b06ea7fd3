/** @file Shows a value as text, as indented JSON or as a hex dump, and offers its download. */

import { largeValueSource } from "../../api/keys.js";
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
  const save = button("Download", () => download(new Blob([value]), key), { style: "small" });
  return h(
    "div",
    { class: "value-view" },
    h("div", { class: "toolbar" }, segmented("View", views, first, show), save),
    output,
    note,
  );
}

/**
 * Offers the download of a value that is too large to load into the page.
 *
 * @param {string} namespace
 * @param {Uint8Array} key
 * @param {string | undefined} version Selects one of several siblings.
 */
export function largeValueView(namespace, key, version) {
  const note = h("small", { role: "status" }, "This value is too large to show.");
  const save = button("Download", start, { style: "small" });

  async function start() {
    save.disabled = true;
    replace(note, "Downloading. Keep this tab open.");
    try {
      download(await largeValueSource(namespace, key, version), key);
      replace(note, "The browser is saving the value.");
    } catch (error) {
      replace(note, /** @type {Error} */ (error).message);
    }
    save.disabled = false;
  }

  return h("div", { class: "value-view" }, h("div", { class: "toolbar" }, note, save));
}

/**
 * @param {string | Blob} source An address or the content.
 * @param {Uint8Array} key
 */
function download(source, key) {
  // With the stored content type, a browser could open a blob as a page of this origin.
  const href =
    typeof source === "string"
      ? source
      : URL.createObjectURL(source.slice(0, source.size, "application/octet-stream"));
  h("a", { href, download: toText(key)?.split("/").at(-1) || "value" }).click();
  setTimeout(() => URL.revokeObjectURL(href), 60_000);
}
