/** @file The overview: the cluster's health, the conditions that need attention, charts and nodes. */

import { get } from "../api/client.js";
import { updateAddress } from "../lib/address.js";
import { h, patch } from "../lib/dom.js";
import { names, plural } from "../lib/format.js";
import { chartGrid } from "../ui/chart.js";
import { field, segmented } from "../ui/controls.js";
import { pageHeader } from "../ui/layout.js";
import { live } from "../ui/states.js";
import { CHARTS } from "./overview/charts.js";
import { HistoryFeed, lastMinutes } from "./overview/history.js";
import { membersOf, nodesCard } from "./overview/nodes.js";
import { regionsCard } from "./overview/regions.js";
import { healthSummary, tiles } from "./overview/summary.js";

/** @import { HistoryReply, NodeRow } from "../api/types.js" */

/** @param {import("../app/routes.js").Context} context */
export function open({ parameters, signal }) {
  const [subtitle, summary, nodes] = [h("span"), h("div", { class: "stack" }), h("div")];
  const clusterFeed = new HistoryFeed(undefined, signal);
  const charts = chartsSection(signal, chooseNode);
  const chosen = parameters.get("node");
  let nodeFeed = chosen ? new HistoryFeed(chosen, signal) : undefined;

  /** @param {string} name Empty for the whole cluster. */
  function chooseNode(name) {
    nodeFeed = name ? new HistoryFeed(name, signal) : undefined;
    updateAddress({ node: name });
    page.refresh();
  }

  async function update() {
    const [{ findings, cluster, nodes: rows }, self, history] = await Promise.all([
      get("v1/cluster/findings", { signal }),
      get("v1/cluster/nodes/self", { signal }),
      clusterFeed.update(),
    ]);
    const members = membersOf(rows);
    const servedBy = members.find(({ id }) => id === self.node)?.name ?? self.node;
    const kind = cluster.cluster
      ? `${plural(members.length, "node")}, as seen by ${servedBy}`
      : "Standalone node";
    patch(subtitle, `${kind} · Ringwood ${self.version}`);
    patch(summary, healthSummary(cluster, findings), tiles(cluster, history), regionsCard(cluster));
    patch(nodes, nodesCard(cluster, members, history));
    const feed = members.some(({ name }) => name === nodeFeed?.node) ? nodeFeed : undefined;
    charts.show((await feed?.update()) ?? history, members, feed?.node ?? "");
    return members.length;
  }

  const page = live(signal, update, summary, charts.element, nodes);
  return [pageHeader("Overview", subtitle), page.element];
}

/**
 * Returns the charts, with the choice of the node and of the period.
 *
 * @param {AbortSignal} signal
 * @param {(name: string) => void} chooseNode
 */
function chartsSection(signal, chooseNode) {
  /** @type {HistoryReply} */
  let history;
  let minutes = 10;
  const charts = chartGrid(CHARTS, signal);
  const draw = () => charts.show(lastMinutes(history, minutes));
  const scope = h("select");
  scope.onchange = () => chooseNode(scope.value);
  const period = segmented("Period", ["2 min", "10 min"], "10 min", (choice) => {
    minutes = parseInt(choice);
    draw();
  });
  const gaps = h("p", { class: "muted" });
  const controls = h("div", { class: "actions" }, field("Show", scope), period);
  const element = h(
    "section",
    { class: "stack tight" },
    h("header", { class: "section-header" }, h("div", {}, h("h2", {}, "Activity"), gaps), controls),
    charts.element,
  );

  /**
   * @param {HistoryReply} latest
   * @param {NodeRow[]} members
   * @param {string} node
   */
  function show(latest, members, node) {
    history = latest;
    const options = members.map(({ name }) => h("option", { value: name }, name));
    patch(scope, h("option", { value: "" }, "Whole cluster"), options);
    if (scope.value !== node) scope.value = node;
    const silent = history.nodes_unreachable;
    patch(gaps, silent.length > 0 && `No current figures from ${names(silent)}.`);
    draw();
  }
  return { element, show };
}
