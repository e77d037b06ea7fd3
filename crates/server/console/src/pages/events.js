/** @file The list of recent changes in the cluster and its nodes. */

import { get } from "../api/client.js";
import { h, patch } from "../lib/dom.js";
import { date, names, words } from "../lib/format.js";
import { rowFilter } from "../ui/controls.js";
import { badge, muted, pageHeader, table } from "../ui/layout.js";
import { missingNodes, nodeLink } from "../ui/nodes.js";
import { emptyState, live } from "../ui/states.js";

/** @import { EventRow } from "../api/types.js" */

const ROWS_MAX = 200;

/** @param {import("../app/routes.js").Context} context */
export function open({ parameters, signal }) {
  const [notices, list] = [h("div", { class: "stack" }), h("section", { class: "card" })];
  /** @type {EventRow[]} */
  let events = [];
  const filter = rowFilter("Filter by text, kind or “warning”", parameters, draw);

  function draw() {
    patch(
      list,
      eventTable(
        events.filter((one) => filter.matches(one.message, one.kind, one.warning ? "warning" : "")),
      ),
    );
  }
  async function update() {
    const reply = await get("v1/cluster/events", { query: { limit: ROWS_MAX }, signal });
    events = reply.events;
    patch(notices, missingNodes(reply));
    draw();
    return new Set(events.flatMap(({ observers }) => observers)).size;
  }
  const description = "The latest changes that the running nodes have observed, newest first.";
  return [
    pageHeader("Events", description, filter.element),
    live(signal, update, notices, list).element,
  ];
}

/** @param {EventRow[]} events */
export function eventTable(events) {
  if (events.length === 0)
    return emptyState("No matching events", "A node keeps its events until it restarts.");
  return table(
    "Events",
    [
      { title: "Time", cell: ({ at }) => date(at) },
      {
        title: "Kind",
        cell: ({ kind, warning }) =>
          h("div", { class: "badges" }, badge(words(kind)), warning && badge("Warning", "warning")),
      },
      { title: "Event", kind: "wrap", cell: ({ message }) => message },
      { title: "Node", cell: ({ node }) => (node ? nodeLink(node) : muted("–")) },
      { title: "Seen by", cell: ({ observers }) => muted(names(observers)) },
    ],
    events,
  );
}
