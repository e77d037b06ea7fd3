/** @file The parts of a page that refer to nodes. */

import { address } from "../lib/address.js";
import { h } from "../lib/dom.js";
import { names } from "../lib/format.js";
import { notice } from "./states.js";

/** @param {string} name */
export const nodeLink = (name) => h("a", { href: address("nodes", { name }) }, name);

/**
 * Names the nodes whose entries are missing from a list.
 *
 * @param {{ nodes_unreachable: string[] }} reply
 */
export function missingNodes({ nodes_unreachable: silent }) {
  return [
    silent.length > 0 &&
      notice("warning", `No response from ${names(silent)}`, "The list may be incomplete."),
  ];
}
