/** @file Shows the server's findings, which are the conditions that need an operator. */

import { address } from "../lib/address.js";
import { h } from "../lib/dom.js";
import { count } from "../lib/format.js";

/** @import { Finding } from "../api/types.js" */

/** The number of findings of one kind in a list. One failed switch can cut many links. */
const SHOWN_MAX = 5;

/**
 * The page with the details, by the first word of a finding's kind.
 *
 * @type {Record<string, string>}
 */
const PAGES = {
  partitions: "ring",
  shards: "shards",
  backup: "backups",
  restore: "backups",
};

/** @param {Finding} finding */
export const toneOf = ({ severe }) => (severe ? "bad" : "warning");

/**
 * Formats the parts of a text that are in backticks as code.
 *
 * @param {string} text
 */
export const withCode = (text) =>
  text.split("`").map((part, index) => (index % 2 === 1 ? h("code", {}, part) : part));

/** @param {Finding[]} findings */
export function findingList(findings) {
  const counts = new Map();
  const shown = findings.filter(({ kind }) => {
    counts.set(kind, (counts.get(kind) ?? 0) + 1);
    return counts.get(kind) <= SHOWN_MAX;
  });
  const more = findings.length - shown.length;
  const rest = `Further findings of these kinds: ${count(more)}.`;
  return h("ul", {}, shown.map(item), more > 0 && h("li", { class: "warning" }, rest));
}

/** @param {Finding} finding */
function item(finding) {
  const page = PAGES[finding.kind.replace(/_.*/, "")];
  const link = page && h("a", { href: address(page) }, `Show the ${page}`);
  return h(
    "li",
    { class: toneOf(finding) },
    h("strong", {}, withCode(finding.message)),
    h("p", { class: "muted" }, withCode(finding.action), " ", link),
  );
}
