/** @file Shows the bytes of a key as text, with every invisible character made visible. */

import { toText } from "../lib/bytes.js";
import { h } from "../lib/dom.js";

/** Control and format characters, which can hide or reorder text, and spaces at either end. */
const INVISIBLE = /([\p{Cc}\p{Cf}\p{Zl}\p{Zp}]+|^ +| +$)/u;
const NOT_ASCII = /([^!-~]+)/;

/**
 * Escapes have their own style, so they differ from a key that contains a backslash.
 *
 * @param {Uint8Array} bytes
 * @param {number} [limit] The number of characters after which the text is cut off.
 */
export function keyText(bytes, limit = 1024) {
  const text = toText(bytes);
  const characters = text ?? String.fromCharCode(...bytes.subarray(0, limit + 1));
  const parts = characters.slice(0, limit).split(text === undefined ? NOT_ASCII : INVISIBLE);
  const children = parts.map((part, index) =>
    index % 2 === 0 ? part : h("span", { class: "escape" }, Array.from(part, escaped).join("")),
  );
  return h("bdi", { class: "key" }, children, characters.length > limit && "…");
}

/** @param {string} character */
function escaped(character) {
  const code = character.codePointAt(0) ?? 0;
  return code < 256 ? `\\x${code.toString(16).padStart(2, "0")}` : `\\u{${code.toString(16)}}`;
}
