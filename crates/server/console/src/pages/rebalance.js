/** @file Previews a rebalancing plan, applies it, and follows its moves. */

import { get, request } from "../api/client.js";
import { address } from "../lib/address.js";
import { h, patch } from "../lib/dom.js";
import { bytes, compareNames, count, duration, plural } from "../lib/format.js";
import { button } from "../ui/controls.js";
import { openDialog, toast } from "../ui/dialog.js";
import { card, facts, meter, muted, pageHeader, table } from "../ui/layout.js";
import { emptyState, errorState, live, loadingState, notice } from "../ui/states.js";
import { movesProgress } from "./operations/moves.js";

/** @import { PlanReply } from "../api/types.js" */

const NODES_LISTED_MAX = 50;

/** @param {import("../app/routes.js").Context} context */
export function open({ signal }) {
  const [planned, running] = [h("div", { class: "stack tight" }), h("div")];
  const showAdvice = () =>
    patch(
      planned,
      emptyState("No plan yet", "A preview shows which replicas would move, and changes nothing."),
    );

  async function preview() {
    patch(planned, loadingState());
    try {
      /** @type {PlanReply} */
      const plan = await request("POST", "v1/cluster/plan", { signal });
      patch(
        planned,
        planView(plan, () => confirmApply(plan, () => (showAdvice(), page.refresh()))),
      );
    } catch (error) {
      patch(planned, errorState(error, preview));
    }
  }

  async function update() {
    const [cluster, moves] = await Promise.all([
      get("v1/cluster", { signal }),
      get("v1/cluster/moves", { signal }),
    ]);
    const actions = moves.moves.length > 0 && [
      h("a", { href: address("ring") }, "Watch on the ring"),
      button("Cancel moves", () => confirmCancel(page.refresh), { style: "small danger" }),
    ];
    const idle = cluster.rebalance_pending
      ? "An automatic rebalance starts once all nodes have been healthy for a while."
      : "No partition is moving.";
    patch(
      running,
      card(
        { title: "Moves", actions },
        actions || moves.progress ? movesProgress(moves, 20) : h("p", { class: "muted" }, idle),
      ),
    );
    return cluster.nodes.healthy;
  }

  showAdvice();
  const page = live(signal, update, running, card({ title: "Plan" }, planned));
  const description =
    "Spread the partitions evenly over the nodes and zones. The cluster keeps serving meanwhile.";
  return [
    pageHeader("Rebalance", description, button("Preview a plan", preview, { style: "primary" })),
    page.element,
  ];
}

/**
 * @param {PlanReply} plan
 * @param {() => void} apply
 */
function planView(plan, apply) {
  const shortfalls = [
    plan.short_of_replicas > 0 &&
      notice(
        "warning",
        `${plural(plan.short_of_replicas, "partition")} would still lack replicas`,
        "Add nodes, or lower the replication factor.",
      ),
    plan.short_of_zones > 0 &&
      notice(
        "warning",
        `${plural(plan.short_of_zones, "partition")} would still span too few zones`,
        "Add nodes to the smaller zones.",
      ),
  ];
  if (plan.moves.length === 0)
    return [...shortfalls, emptyState("The cluster is balanced", "No replica needs to move.")];
  const figures = facts([
    ["Replicas to move", count(plan.moves.length)],
    ["Data to copy", `About ${bytes(plan.bytes)}`],
    ["Time", plan.seconds > 0 && `At least ${duration(plan.seconds)}`],
  ]);
  return [
    ...shortfalls,
    h("div", { class: "toolbar" }, figures, button("Apply this plan", apply, { style: "primary" })),
    ...loadTable(plan),
  ];
}

/** @param {PlanReply} plan */
function loadTable({ loads }) {
  const most = Math.max(...loads.flatMap(({ before, after }) => [before, after]));
  const changes = loads.toSorted(
    (a, b) => Math.abs(b.after - b.before) - Math.abs(a.after - a.before),
  );
  const listed = changes.slice(0, NODES_LISTED_MAX).sort((a, b) => compareNames(a.node, b.node));
  const rows = table(
    "Replicas of each node",
    [
      { title: "Node", cell: ({ node }) => h("strong", {}, node) },
      {
        title: "Partitions now",
        cell: ({ before }) => meter(before / most, count(before), "neutral"),
      },
      { title: "Afterwards", cell: ({ after }) => meter(after / most, count(after), "good") },
      { title: "Receives", kind: "number", cell: ({ bytes_in }) => bytes(bytes_in) },
      { title: "Sends", kind: "number", cell: ({ bytes_out }) => bytes(bytes_out) },
    ],
    listed,
  );
  return [
    rows,
    loads.length > listed.length &&
      muted(`These are the ${listed.length} of ${count(loads.length)} nodes that change most.`),
  ];
}

/**
 * @param {PlanReply} plan
 * @param {() => void} onDone
 */
function confirmApply({ based_on, moves, bytes: size }, onDone) {
  openDialog({
    title: "Apply this plan?",
    content: h(
      "p",
      {},
      `The cluster moves ${plural(moves.length, "replica")} and copies about ${bytes(size)}, which adds load until it is done.`,
    ),
    action: "Start the moves",
    async submit() {
      await request("POST", "v1/cluster/apply", { body: { based_on } });
      toast("The moves have started");
      onDone();
    },
  });
}

/** @param {() => void} onDone */
function confirmCancel(onDone) {
  openDialog({
    title: "Cancel the moves?",
    content: h(
      "p",
      {},
      "A move continues if it restores a missing replica, drains a leaving node, or is almost complete.",
    ),
    action: "Cancel the moves",
    dismissal: "Let them run",
    isDestructive: true,
    async submit() {
      await request("POST", "v1/cluster/cancel");
      onDone();
    },
  });
}
