/** @file The slow requests of all nodes, and the waits of the chosen one. */

import { get } from "../api/client.js";
import { h, patch, svg } from "../lib/dom.js";
import { date, duration, words } from "../lib/format.js";
import { button, rowFilter } from "../ui/controls.js";
import { badge, card, facts, muted, pageHeader, table } from "../ui/layout.js";
import { missingNodes } from "../ui/nodes.js";
import { emptyState, live } from "../ui/states.js";

/** @import { RequestTrace, TraceStep } from "../api/types.js" */

const ROWS_MAX = 200;
/** @type {Record<string, string>} */
const STEP_COLORS = { queue: "amber", disk: "violet" };

/** @param {number} us */
const micros = (us) => duration(us / 1e6);

/** @param {RequestTrace} request */
const clientOf = ({ principal, client }) => [principal, client].filter(Boolean).join("@");

/** @param {import("../app/routes.js").Context} context */
export function open({ parameters, signal }) {
  const [description, notices] = [h("span"), h("div", { class: "stack" })];
  const [details, list] = [
    h("div", { class: "chosen", tabindex: -1 }),
    h("section", { class: "card" }),
  ];
  /** @type {RequestTrace[]} */
  let requests = [];
  const filter = rowFilter("Filter by any column or request id", parameters, draw);

  /** @param {RequestTrace} request It stays on the page after it has left the log. */
  function choose(request) {
    patch(
      details,
      breakdown(request, () => (patch(details), filter.element.focus())),
    );
    details.focus();
  }
  function draw() {
    const found = requests.filter((one) =>
      filter.matches(
        one.operation,
        one.namespace,
        one.node,
        clientOf(one),
        one.cause,
        one.error,
        one.request_id,
      ),
    );
    const none =
      requests.length > 0
        ? emptyState("No matching requests", "Change the filter.")
        : emptyState("No slow requests", "A node keeps its slow log until it restarts.");
    patch(list, found.length > 0 ? requestTable(found, choose) : none);
  }
  async function update() {
    const reply = await get("v1/cluster/slow-requests", { query: { limit: ROWS_MAX }, signal });
    requests = reply.requests;
    patch(description, `The latest requests that took at least ${micros(reply.threshold_us)}.`);
    patch(notices, missingNodes(reply));
    draw();
    return reply.nodes_reporting;
  }
  return [
    pageHeader("Slow log", description, filter.element),
    live(signal, update, notices, details, list).element,
  ];
}

/**
 * @param {RequestTrace[]} requests
 * @param {(request: RequestTrace) => void} choose
 */
function requestTable(requests, choose) {
  return table(
    "Slow requests",
    [
      {
        title: "Operation",
        cell: (one) =>
          h(
            "button",
            { class: "link", title: "Show its waits", onclick: () => choose(one) },
            one.operation,
          ),
      },
      { title: "Namespace", cell: ({ namespace }) => namespace ?? muted("–") },
      { title: "Node", cell: ({ node }) => node },
      { title: "Client", kind: "wrap", cell: (one) => clientOf(one) || muted("–") },
      { title: "Time", cell: ({ started_at }) => muted(date(started_at)) },
      { title: "Duration", kind: "number", cell: ({ duration_us }) => micros(duration_us) },
      { title: "Cause", kind: "wrap", cell: ({ cause }) => cause },
      { title: "Result", cell: ({ error }) => (error ? badge(error, "bad") : badge("OK", "good")) },
    ],
    requests,
  );
}

/**
 * @param {RequestTrace} request
 * @param {() => void} close
 */
function breakdown(request, close) {
  const title = `${request.operation} took ${micros(request.duration_us)}`;
  const waits = table(
    "Waits",
    [
      { title: "Wait", cell: ({ kind }) => h("strong", {}, words(kind)) },
      {
        title: "Node",
        cell: ({ node, unanswered }) =>
          h("div", { class: "badges" }, node, unanswered && badge("No response", "bad")),
      },
      { title: "Start", kind: "number", cell: ({ start_us }) => micros(start_us) },
      { title: "Duration", kind: "number", cell: ({ duration_us }) => micros(duration_us) },
      { title: "Timeline", cell: (step) => bar(step, Math.max(1, request.duration_us)) },
    ],
    request.steps,
  );
  return card(
    { title, actions: button("Close", close, { style: "small" }) },
    facts([
      ["Cause", request.cause],
      ["Error", request.error],
      ["Namespace", request.namespace],
      ["Node", request.node],
      ["Client", request.client],
      ["Token", request.principal],
      ["Protocol", request.protocol],
      ["Time", date(request.started_at)],
      ["Request id", request.request_id],
      ["Trace id", request.trace_id],
    ]),
    request.steps.length > 0 ? waits : muted("No wait was recorded for this request."),
  );
}

/**
 * @param {TraceStep} step
 * @param {number} total The duration of the request, in microseconds.
 */
function bar({ kind, start_us, duration_us, unanswered }, total) {
  // Even the shortest wait gets a visible mark.
  const [x, width] = [
    Math.min(99.5, (100 * start_us) / total),
    Math.max(0.5, (100 * duration_us) / total),
  ];
  const color = unanswered ? "red" : (STEP_COLORS[kind] ?? "blue");
  return svg(
    "svg",
    { class: `timeline ${color}`, "aria-hidden": "true" },
    svg("rect", { x: `${x}%`, width: `${width}%`, height: "100%" }),
  );
}
