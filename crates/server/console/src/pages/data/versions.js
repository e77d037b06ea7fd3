/** @file The kept versions of a key, and the value of the version that the user chooses. */

import { request } from "../../api/client.js";
import { namespacePath } from "../../api/keys.js";
import { fromBase64, fromText, toBase64 } from "../../lib/bytes.js";
import { h, patch, replace } from "../../lib/dom.js";
import { bytes, date, words } from "../../lib/format.js";
import { button, field, textInput } from "../../ui/controls.js";
import { openDialog } from "../../ui/dialog.js";
import { badge, card, muted, table } from "../../ui/layout.js";
import { errorState, loadingState } from "../../ui/states.js";
import { valueView } from "./value-view.js";

/** @import { VersionList, VersionRow } from "../../api/types.js" */

const PAGE_SIZE = 10;

/**
 * @param {string} namespace
 * @param {Uint8Array} key
 * @param {AbortSignal} signal
 */
export function versionsCard(namespace, key, signal) {
  const list = h("div", { class: "stack tight" }, loadingState());
  const chosen = h("div", { hidden: true });
  /**
   * @param {string} resource
   * @param {Record<string, string | number | undefined>} query
   */
  const read = (resource, query) =>
    request("GET", `${namespacePath(namespace)}/${resource}/`, {
      query: { key64: toBase64(key), ...query },
      signal,
    });

  /**
   * @param {VersionRow[]} newer The rows of the earlier pages.
   * @param {string} [after] The cursor of the last of those pages.
   */
  async function load(newer, after) {
    try {
      /** @type {VersionList} */
      const { versions, cursor } = await read("versions", { limit: PAGE_SIZE, cursor: after });
      const rows = [...newer, ...versions];
      const older = cursor && button("Show older", () => load(rows, cursor), { style: "small" });
      patch(
        list,
        rows.length > 0 || cursor
          ? versionTable(rows, show)
          : muted("No version of this key is kept."),
        older && h("div", {}, older),
      );
    } catch (error) {
      replace(
        list,
        errorState(error, () => load([])),
      );
    }
  }

  /** @param {string} revision */
  async function show(revision) {
    // Each choice has its own element, so a late response cannot appear under another revision.
    const value = h("div", {}, loadingState());
    const title = `Revision ${revision}`;
    replace(
      chosen,
      h("section", { class: "stack tight", "aria-label": title }, h("h3", {}, title), value),
    );
    chosen.hidden = false;
    try {
      const entry = await read("kv", { revision });
      replace(
        value,
        entry.value === undefined
          ? muted("This value is too large to show.")
          : valueView(fromBase64(entry.value), key),
      );
    } catch (error) {
      replace(
        value,
        errorState(error, () => show(revision)),
      );
    }
    chosen.scrollIntoView({ block: "nearest" });
  }

  load([]);
  return card({ title: "Versions" }, list, chosen);
}

/**
 * Asks for a key, because the list of keys lacks the deleted ones.
 *
 * @param {string} prefix
 * @param {(key: Uint8Array) => void} onChoice
 */
export function findVersions(prefix, onChoice) {
  const key = textInput({ required: true, value: prefix });
  openDialog({
    title: "Find versions",
    content: field("Key", key, "The whole key. It may have been deleted."),
    action: "Show versions",
    submit: async () => onChoice(fromText(key.value)),
  });
}

/**
 * @param {VersionRow[]} rows
 * @param {(revision: string) => void} show
 */
function versionTable(rows, show) {
  return table(
    "Versions",
    [
      { title: "Revision", cell: ({ revision }) => h("strong", {}, revision) },
      { title: "Time", cell: ({ time }) => (time ? date(time) : muted("Before the kept period")) },
      { title: "Value", cell: contents },
      {
        title: "Actions",
        kind: "actions",
        cell: ({ revision, deleted, not_kept }) =>
          !deleted &&
          !not_kept &&
          button("View", () => show(revision), {
            style: "small",
            label: `View revision ${revision}`,
          }),
      },
    ],
    rows,
  );
}

/** @param {VersionRow} row */
function contents({ deleted, cause, not_kept, size }) {
  if (deleted) return badge(cause && cause !== "requested" ? words(cause) : "Deleted", "warning");
  if (not_kept) return muted("Not kept");
  return typeof size === "number" && bytes(size);
}
