/** @file The building blocks of a page: its header, cards, tables, facts, badges and meters. */

import { h } from "../lib/dom.js";
import { words } from "../lib/format.js";

/** @import { Child } from "../lib/dom.js" */
/** @typedef {"good" | "warning" | "bad" | "info" | "neutral"} Tone */

/**
 * @template Row
 * @typedef {object} Column
 * @property {string} title
 * @property {(row: Row) => Child} cell
 * @property {"number" | "actions" | "wrap"} [kind]
 */

/** @type {Record<string, Tone>} */
const STATE_TONES = {
  healthy: "good",
  ready: "good",
  succeeded: "good",
  complete: "good",
  running: "info",
  moving: "info",
  suspicious: "warning",
  incomplete: "warning",
  down: "bad",
  splitting: "info",
  merging: "info",
  filling: "info",
  leaderless: "bad",
  stuck: "bad",
  permanently_failed: "bad",
  failed: "bad",
  unreadable: "bad",
};

/**
 * @param {Child} title
 * @param {Child} description
 * @param {...Child} actions
 */
export function pageHeader(title, description, ...actions) {
  return h(
    "header",
    { class: "page-header" },
    h("div", {}, h("h1", {}, title), h("p", { class: "muted" }, description)),
    h("div", { class: "actions" }, ...actions),
  );
}

/**
 * @param {{ title: Child, actions?: Child }} head
 * @param {...Child} content
 */
export function card({ title, actions }, ...content) {
  const header = h("header", {}, h("h2", {}, title), h("div", { class: "actions" }, actions));
  return h("section", { class: "card" }, header, ...content);
}

/**
 * Returns a table whose first column names the row. In a narrow window each row becomes a block.
 *
 * @template Row
 * @param {string} label
 * @param {(Column<Row> | false)[]} allColumns
 * @param {Row[]} rows
 */
export function table(label, allColumns, rows) {
  const columns = allColumns.filter((column) => column !== false);
  const titles = columns.map(({ title, kind }) =>
    h(
      "th",
      { scope: "col", class: kind },
      h("span", { class: kind === "actions" && "unseen" }, title),
    ),
  );
  const body = rows.map((row) =>
    h(
      "tr",
      {},
      columns.map(({ title, cell, kind }) =>
        h("td", { class: kind, "data-title": title }, cell(row)),
      ),
    ),
  );
  const element = h(
    "table",
    { "aria-label": label },
    h("thead", {}, h("tr", {}, titles)),
    h("tbody", {}, body),
  );
  return h("div", { class: "table" }, element);
}

/**
 * Lists named values. A fact without a value is left out.
 *
 * @param {[name: string, value: Child][]} pairs
 */
export function facts(pairs) {
  const items = pairs.map(([name, value]) =>
    value ? h("div", {}, h("dt", {}, name), h("dd", {}, value)) : null,
  );
  return h("dl", { class: "facts" }, items);
}

/**
 * @param {string} text
 * @param {Tone} [tone]
 */
export const badge = (text, tone = "neutral") => h("span", { class: `badge ${tone}` }, text);

/**
 * Shows the state of a node, a shard, a job or a backup.
 *
 * @param {string} state
 */
export const stateBadge = (state) => badge(words(state), STATE_TONES[state]);

/**
 * Returns a bar with its text above it.
 *
 * @param {number} fraction
 * @param {string} text
 * @param {Tone} [tone]
 */
export function meter(fraction, text, tone = "info") {
  const bar = h("progress", {
    class: tone,
    max: 1,
    value: Math.min(1, fraction || 0),
    "aria-label": text,
  });
  return h("div", { class: "meter" }, h("span", {}, text), bar);
}

/** @param {Child} text */
export const muted = (text) => h("span", { class: "muted" }, text);
