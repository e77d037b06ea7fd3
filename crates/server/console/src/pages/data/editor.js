/** @file The form that creates a key, changes its value, or merges its siblings. */

import { timeLeft, writeKey } from "../../api/keys.js";
import { fromBase64, fromHex, fromText, toHex, toText } from "../../lib/bytes.js";
import { h } from "../../lib/dom.js";
import { field, numberIn, numberInput, select, textInput } from "../../ui/controls.js";
import { openDialog, toast } from "../../ui/dialog.js";
import { keyText } from "../../ui/key-text.js";

/** @import { Entry } from "../../api/keys.js" */
/** @import { NamespaceReply } from "../../api/types.js" */

/**
 * @param {NamespaceReply} namespace
 * @param {{ prefix?: string, key?: Uint8Array, replaced?: Entry, draft?: Entry }} start An existing
 *   key has the entry that the write replaces, and the value with which the form starts.
 * @param {(key: Uint8Array) => void} onSaved
 */
export function editKey(namespace, { prefix, key, replaced, draft }, onSaved) {
  const name = textInput({ class: "key", required: true, value: prefix });
  const value = valueField(fromBase64(draft?.value ?? ""));
  const contentType = textInput({ value: draft?.content_type, placeholder: "None" });
  const ttl = numberInput(draft ? draft.ttl : namespace.policy.default_ttl, {
    placeholder: "Never expires",
  });
  const siblings = replaced?.values?.length;
  openDialog({
    title: siblings ? "Resolve the siblings" : key ? "Edit the value" : "New key",
    content: [
      key
        ? h(
            "p",
            {},
            siblings ? `This value replaces all ${siblings} siblings of ` : "",
            keyText(key, 200),
          )
        : field("Key", name),
      value.element,
      h(
        "div",
        { class: "columns" },
        value.formatField,
        field("Content type", contentType),
        field("TTL in seconds", ttl),
      ),
    ],
    action: "Save",
    isWide: true,
    async submit() {
      const target = key ?? fromText(name.value);
      const written = {
        bytes: value.read(),
        contentType: contentType.value.trim() || undefined,
        ttl: draft && ttl.value === ttl.defaultValue ? timeLeft(draft) : numberIn(ttl),
      };
      await writeKey(namespace, target, written, replaced);
      toast(siblings ? "Resolved the siblings" : "Saved the value");
      onSaved(target);
    },
  });
}

/**
 * Returns the text area for a value, and the choice between text and hexadecimal digits.
 *
 * @param {Uint8Array} initial
 */
export function valueField(initial) {
  const area = h("textarea", { rows: 12, spellcheck: "false" });
  const format = select([
    ["text", "Text"],
    ["hex", "Hex"],
  ]);
  /** The line end of the text in the area, or `undefined` while the area holds digits. */
  let lineEnd = /** @type {string | undefined} */ (undefined);

  /**
   * @param {Uint8Array} bytes
   * @param {boolean} asText
   */
  function show(bytes, asText) {
    const editable = asText ? editableText(bytes) : undefined;
    lineEnd = editable?.lineEnd;
    area.value = editable?.text ?? toHex(bytes);
    format.value = editable ? "text" : "hex";
  }

  const parse = () =>
    lineEnd === undefined ? fromHex(area.value) : fromText(area.value.replaceAll("\n", lineEnd));

  function read() {
    const bytes = parse();
    if (!bytes)
      throw new Error(
        "The value is not hexadecimal. Use two digits from 0-9 and a-f for each byte.",
      );
    return bytes;
  }

  format.onchange = () => {
    const bytes = parse();
    if (bytes) show(bytes, format.value === "text");
    else lineEnd = format.value === "text" ? "\n" : undefined;
  };
  show(initial, true);
  return {
    element: field("Value", area),
    formatField: field("Format", format, "Binary values stay hex."),
    read,
  };
}

/**
 * A text area turns every line end into LF. A value can be edited as text only if that can be undone.
 *
 * @param {Uint8Array} bytes
 */
function editableText(bytes) {
  const text = toText(bytes);
  if (text === undefined || /[^\P{Cc}\t\r\n]/u.test(text)) return undefined;
  if (!text.includes("\r")) return { text, lineEnd: "\n" };
  return /\r(?!\n)|(?<!\r)\n/.test(text) ? undefined : { text, lineEnd: "\r\n" };
}
