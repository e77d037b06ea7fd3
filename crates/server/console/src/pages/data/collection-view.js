/** @file The elements of a Redis collection, with paging, a search, and the actions on each. */

import { ApiError } from "../../api/client.js";
import { PAGE_SIZE, hasId, readElements } from "../../api/collections.js";
import { fromBase64 } from "../../lib/bytes.js";
import { h, patch } from "../../lib/dom.js";
import { count, date } from "../../lib/format.js";
import { button, numberInput, textInput } from "../../ui/controls.js";
import { keyText } from "../../ui/key-text.js";
import { badge, facts, muted, table } from "../../ui/layout.js";
import { emptyState, errorState } from "../../ui/states.js";
import { confirmRemoval, openElementForm } from "./element-editor.js";

/** @import { Address, Row } from "../../api/collections.js" */
/** @import { CollectionType, StreamRecord } from "../../api/types.js" */
/** @typedef {Awaited<ReturnType<typeof readElements>>} Page */

/** A search starts when the user has not typed for this long. */
const TYPING_PAUSE_MS = 250;
/** The number of fields that the table shows of one entry of a stream. */
const FIELDS_SHOWN = 20;

export class CollectionView {
  #address;
  #options;
  #page;
  #search = textInput({ type: "search", placeholder: "Search", "aria-label": "Search elements" });
  #facts = h("div");
  #rows = h("div", { class: "elements" });
  #pager = h("footer", { class: "pager" });
  /**
   * The starts of the pages that led to the current one.
   *
   * @type {number[]}
   */
  #earlier = [];
  #loading = new AbortController();

  /**
   * @param {Address} address
   * @param {Page} page The first page.
   * @param {{ canWrite: boolean, signal: AbortSignal, onGone: () => void }} options
   */
  constructor(address, page, options) {
    this.#address = address;
    this.#options = options;
    this.#page = page;
    let timer = 0;
    this.#search.oninput = () => {
      clearTimeout(timer);
      timer = setTimeout(() => this.#load(0, []), TYPING_PAUSE_MS);
    };
    const label = "Go to position";
    const position = numberInput(null, { min: 0, placeholder: label, "aria-label": label });
    position.onchange = () =>
      position.reportValidity() && this.#load(position.valueAsNumber || 0, []);
    const add =
      options.canWrite && button("Add element", () => openElementForm(this.#target(), undefined));
    const tools = h("div", { class: "element-tools" }, this.#search, position, add);
    this.element = h(
      "section",
      { class: "stack tight", "aria-label": "Collection" },
      this.#facts,
      tools,
      this.#rows,
      this.#pager,
    );
    this.#draw();
  }

  /** The revision of the collection when the current page was read. */
  get revision() {
    return this.#page.part.revision;
  }

  /**
   * @param {number} start
   * @param {number[]} earlier
   */
  async #load(start, earlier) {
    this.#loading.abort();
    this.#loading = new AbortController();
    const signal = AbortSignal.any([this.#options.signal, this.#loading.signal]);
    this.#rows.ariaBusy = "true";
    try {
      const page = await readElements(this.#address, { start, search: this.#search.value }, signal);
      if (signal.aborted) return;
      if (start !== this.#page.start) this.#rows.scrollTop = 0;
      [this.#page, this.#earlier] = [page, earlier];
      this.#draw();
    } catch (error) {
      if (signal.aborted) return;
      if (error instanceof ApiError && error.code === "KEY_NOT_FOUND")
        return this.#options.onGone();
      patch(
        this.#rows,
        errorState(error, () => this.#load(start, earlier)),
      );
    }
    this.#rows.ariaBusy = "false";
  }

  #target() {
    const onSaved = () => this.#load(this.#page.start, this.#earlier);
    return { address: this.#address, type: this.#page.part.type, onSaved };
  }

  #draw() {
    const { part, rows, end } = this.#page;
    patch(
      this.#facts,
      facts([
        ["Type", `Redis ${part.type}`],
        [part.type === "stream" ? "Records" : "Elements", count(part.length)],
        ["Expires", part.expires_at ? date(part.expires_at) : "Never"],
        ["Revision", part.revision],
      ]),
    );
    const empty =
      end < part.length
        ? emptyState("No match so far", "Go to the next page to search further.")
        : emptyState(
            this.#search.value ? "No match" : "No more elements",
            "The collection ends here.",
          );
    patch(this.#rows, rows.length > 0 ? this.#table(part.type, rows) : empty);
    this.#drawPager();
  }

  #drawPager() {
    const [{ part, start, end }, earlier, style] = [this.#page, this.#earlier, "small"];
    const previous = earlier.at(-1) ?? Math.max(0, Math.min(start, part.length) - PAGE_SIZE);
    const isLast = end >= part.length;
    this.#pager.hidden = start === 0 && isLast;
    patch(
      this.#pager,
      button("Previous", () => this.#load(previous, earlier.slice(0, -1)), {
        style,
        disabled: start === 0,
      }),
      muted(end > start && `Positions ${count(start)} to ${count(end - 1)}`),
      button("Next", () => this.#load(end, [...earlier, start]), { style, disabled: isLast }),
    );
  }

  /**
   * @param {CollectionType} type
   * @param {Row[]} rows
   */
  #table(type, rows) {
    const isStream = type === "stream";
    return table(
      "Elements",
      [
        type === "list" && { title: "Index", cell: ({ position }) => count(position) },
        type === "hash" && {
          title: "Field",
          kind: "wrap",
          cell: ({ element }) => text(element.field),
        },
        isStream && { title: "Record", cell: ({ element }) => badge(element.stream?.record ?? "") },
        {
          title: isStream ? "Id or name" : "Value",
          kind: "wrap",
          cell: ({ element }) =>
            hasId(element)
              ? h("span", { class: "key stream-id" }, element.value)
              : text(element.value),
        },
        type === "zset" && { title: "Score", kind: "number", cell: ({ element }) => element.score },
        isStream && {
          title: "Content",
          kind: "wrap",
          cell: ({ element }) => element.stream && content(element.stream),
        },
        this.#options.canWrite && {
          title: "Actions",
          kind: "actions",
          cell: (row) => this.#actions(row),
        },
      ],
      rows,
    );
  }

  /**
   * An entry of a stream cannot change, and only Redis commands change its groups.
   *
   * @param {Row} row
   */
  #actions(row) {
    const record = row.element.stream?.record;
    return [
      !record && button("Edit", () => openElementForm(this.#target(), row), { style: "small" }),
      (!record || record === "entry") &&
        button("Remove", () => confirmRemoval(this.#target(), row), { style: "small danger" }),
    ];
  }
}

/** @param {string | null | undefined} base64 */
const text = (base64) => keyText(fromBase64(base64 ?? ""), 500);

/**
 * Returns one line for each field of an entry, or for each property of another record.
 *
 * @param {StreamRecord} record
 */
function content(record) {
  /**
   * @template Value
   * @param {Node | string} name
   * @param {Value | null | undefined} value
   * @param {(value: Value) => Node | string} show
   */
  const line = (name, value, show) =>
    value !== undefined && value !== null && h("div", {}, muted([name, ": "]), show(value));
  const fields = record.fields ?? [];
  const length = Math.min(fields.length / 2, FIELDS_SHOWN);
  return [
    ...Array.from({ length }, (_, at) => line(text(fields[2 * at]), fields[2 * at + 1], text)),
    line("More fields", fields.length / 2 - length || undefined, count),
    line("Entries added", record.entries_added, count),
    line("Highest deleted id", record.max_deleted_id, String),
    line("Last delivered id", record.last_id, String),
    line("Entries read", record.entries_read, count),
    line("Group", record.group, text),
    line("Consumer", record.consumer, text),
    line("Seen", record.seen_at, date),
    line("Active", record.active_at, date),
    line("Delivered", record.delivered_at, date),
    line("Deliveries", record.deliveries, count),
  ];
}
