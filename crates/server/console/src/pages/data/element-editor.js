/** @file The forms that add, change and remove one element of a Redis collection. */

import { editElement } from "../../api/collections.js";
import { fromBase64, fromText, toBase64 } from "../../lib/bytes.js";
import { h } from "../../lib/dom.js";
import { button, field, textInput } from "../../ui/controls.js";
import { openDialog, toast } from "../../ui/dialog.js";
import { keyText } from "../../ui/key-text.js";
import { valueField } from "./editor.js";

/** @import { Address, Row } from "../../api/collections.js" */
/** @import { CollectionType, Element } from "../../api/types.js" */
/** @typedef {{ address: Address, type: CollectionType, onSaved: () => unknown }} Target */
/** @typedef {{ content: import("../../lib/dom.js").Child, read: () => Element }} Fields */

/**
 * @param {Target} target
 * @param {Row | undefined} row The element to change, or none for a new one.
 */
export function openElementForm({ address, type, onSaved }, row) {
  const { content, read } = type === "stream" ? entryFields() : elementFields(type, row?.element);
  openDialog({
    title: row ? "Edit the element" : "New element",
    content,
    action: "Save",
    isWide: true,
    async submit() {
      await editElement(address, type, row, read());
      toast("Saved the element");
      await onSaved();
    },
  });
}

/**
 * @param {Target} target
 * @param {Row} row
 */
export function confirmRemoval({ address, type, onSaved }, row) {
  const name = row.element.field ?? row.element.value;
  const shown = type === "stream" ? name : keyText(fromBase64(name), 200);
  openDialog({
    title: "Remove this element?",
    content: h(
      "p",
      {},
      "This removes ",
      shown,
      " from ",
      keyText(address.key, 200),
      ". It cannot be undone.",
    ),
    action: "Remove element",
    isDestructive: true,
    async submit() {
      await editElement(address, type, row, undefined);
      toast("Removed the element");
      await onSaved();
    },
  });
}

/**
 * @param {CollectionType} type
 * @param {Element | undefined} old
 * @returns {Fields}
 */
function elementFields(type, old) {
  const name = textInput({ class: "key" });
  const value = valueField(fromBase64(old?.value ?? ""));
  const score = textInput({ required: true, value: old?.score ?? "0" });
  // The name of an existing field may be binary, so it does not pass through an input.
  const naming = old ? h("p", {}, keyText(fromBase64(old.field ?? ""), 200)) : field("Field", name);
  return {
    content: [
      type === "hash" && naming,
      value.element,
      h("div", { class: "columns" }, value.formatField, type === "zset" && field("Score", score)),
    ],
    read: () => ({
      value: toBase64(value.read()),
      ...(type === "hash" && { field: old?.field ?? encoded(name), expires_at: old?.expires_at }),
      ...(type === "zset" && { score: scoreIn(score) }),
    }),
  };
}

/** @returns {Fields} */
function entryFields() {
  const id = textInput({ class: "key", required: true, value: "*" });
  const list = h("div", { class: "stack tight" });
  /** @type {HTMLInputElement[][]} */
  const pairs = [];
  function addPair() {
    const [name, value] = [textInput({ required: pairs.length === 0 }), textInput()];
    const number = pairs.push([name, value]);
    list.append(
      h(
        "div",
        { class: "columns" },
        field(`Field ${number}`, name),
        field(`Value ${number}`, value),
      ),
    );
    name.focus();
  }
  addPair();
  return {
    content: [
      field("Id", id, "With *, the server generates the id."),
      list,
      h("div", {}, button("Add field", addPair, { style: "small" })),
    ],
    read() {
      const fields = pairs
        .filter((pair) => pair.some((input) => input.value))
        .flat()
        .map(encoded);
      return { value: id.value.trim(), stream: { record: "entry", fields } };
    },
  };
}

/** @param {HTMLInputElement} input */
const encoded = (input) => toBase64(fromText(input.value));

/** @param {HTMLInputElement} input */
function scoreIn(input) {
  const text = input.value.trim();
  if (!/^[+-]?(inf|(\d+\.?\d*|\.\d+)(e[+-]?\d+)?)$/i.test(text))
    throw new Error("The score must be a number such as 1.5, or inf or -inf.");
  return text;
}
