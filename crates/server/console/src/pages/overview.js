/** @file The overview: the cluster's health, the conditions that need attention, charts and nodes. */

import { get } from "../api/client.js";
import { updateAddress } from "../lib/address.js";
import { h, patch } from "../lib/dom.js";
import { compareNames, names, plural } from "../lib/format.js";
import { Chart } from "../ui/chart.js";
import { field, segmented } from "../ui/controls.js";
import { pageHeader } from "../ui/layout.js";
import { live } from "../ui/states.js";
import { CHARTS } from "./overview/charts.js";
import { findings } from "./overview/findings.js";
import { HistoryFeed, lastMinutes } from "./overview/history.js";
import { nodesCard } from "./overview/nodes.js";
import { healthSummary, tiles } from "./overview/summary.js";

/** @import { History, Member } from "../api/types.js" */

/** @param {import("../app/routes.js").Context} context */
export function open({ parameters, signal }) {
  const subtitle = h("span");
  const summary = h("div", { class: "stack" });
  const nodes = h("div");
  const clusterFeed = new HistoryFeed(undefined, signal);
  const charts = chartsSection(signal, chooseNode);
  /** @type {HistoryFeed | undefined} */
  let nodeFeed = parameters.has("node")
    ? new HistoryFeed(parameters.get("node") ?? "", signal)
    : undefined;
  /** @type {import("../api/types.js").Reports["v1/cluster/nodes/self"] | undefined} */
  let self;

  /** @param {string} name Empty for the whole cluster. */
  function chooseNode(name) {
    nodeFeed = name ? new HistoryFeed(name, signal) : undefined;
    updateAddress({ node: name });
    page.refresh();
  }

  async function update() {
    let cluster, members, backups, history;
    [cluster, { nodes: members }, backups, history, self] = await Promise.all([
      get("v1/cluster", { signal }),
      get("v1/cluster/nodes", { signal }),
      // The metadata leader keeps this status, so it is missing when the overview matters most.
      get("v1/backups/status", { signal }).catch(() => undefined),
      clusterFeed.update(),
      self ?? get("v1/cluster/nodes/self", { signal }),
    ]);
    members = members
      .filter(({ state }) => state !== "removed")
      .sort((a, b) => compareNames(a.name, b.name));
    if (!members.some(({ name }) => name === nodeFeed?.node)) nodeFeed = undefined;
    const servedBy = members.find(({ id }) => id === self?.node)?.name;
    const kind = cluster.cluster
      ? `${plural(members.length, "node")}, as seen by ${servedBy}`
      : "Standalone node";
    patch(subtitle, `${kind} · Ringwood ${self.version}`);
    patch(
      summary,
      healthSummary(cluster, findings({ cluster, members, backups, history })),
      tiles(cluster, history),
    );
    patch(
      nodes,
      nodesCard(cluster, members, history, (name) => (chooseNode(name), charts.focus())),
    );
    const feed = nodeFeed;
    charts.show((await feed?.update()) ?? history, members, feed?.node ?? "");
    return members.length;
  }

  const page = live(signal, update, summary, charts.element, nodes);
  return [pageHeader("Overview", subtitle), page.element];
}

/**
 * Returns the charts, with the choice of the node and of the period. All charts share one cursor.
 *
 * @param {AbortSignal} signal
 * @param {(name: string) => void} chooseNode
 */
function chartsSection(signal, chooseNode) {
  /** @type {History} */
  let history;
  /** @type {number | undefined} */
  let cursor;
  let minutes = 10;
  const draw = () => charts.forEach((chart) => chart.show(lastMinutes(history, minutes), cursor));
  const charts = CHARTS.map(
    (definition) => new Chart(definition, (index) => ((cursor = index), draw()), signal),
  );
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
    h(
      "div",
      { class: "charts" },
      charts.map((chart) => chart.element),
    ),
  );

  /**
   * @param {History} latest
   * @param {Member[]} members
   * @param {string} node
   */
  function show(latest, members, node) {
    history = latest;
    const options = members.map(({ name }) => h("option", { value: name }, name));
    patch(scope, h("option", { value: "" }, "Whole cluster"), options);
    if (scope.value !== node) scope.value = node;
    const { nodes_unreachable: silent, nodes_outdated: old } = history;
    patch(
      gaps,
      silent.length > 0 && `No current figures from ${names(silent)}. `,
      old.length > 0 && `No figures from ${names(old)}, because of an earlier release.`,
    );
    draw();
  }
  return { element, show, focus: () => scope.focus() };
}
