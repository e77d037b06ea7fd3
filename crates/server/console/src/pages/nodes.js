/** @file The list of nodes, and the page of one node: its charts, peers, namespaces and events. */

import { get } from "../api/client.js";
import { address } from "../lib/address.js";
import { h, patch } from "../lib/dom.js";
import { compact, compareNames, count, duration } from "../lib/format.js";
import { chartGrid } from "../ui/chart.js";
import { rowFilter } from "../ui/controls.js";
import { toneOf, withCode } from "../ui/findings.js";
import { badge, card, facts, muted, pageHeader, table } from "../ui/layout.js";
import { nodeLink } from "../ui/nodes.js";
import { emptyState, live, notice } from "../ui/states.js";
import { eventTable } from "./events.js";
import { CHARTS } from "./nodes/charts.js";
import { HistoryFeed, lastMinutes } from "./overview/history.js";
import { badges, membersOf, nodesCard } from "./overview/nodes.js";

/** @import { ClusterReply, Finding, HistoryReply, NamespaceLoad, NodeRow, NodeStats, NodeStatsReply, PeerLoad } from "../api/types.js" */
/** @import { Context } from "../app/routes.js" */

/** @param {Context} context */
export function open(context) {
  const name = context.parameters.get("name");
  return name ? nodePage(name, context.signal) : listPage(context);
}

/** @param {Context} context */
function listPage({ parameters, signal }) {
  const content = h("div");
  const filter = rowFilter("Filter by name, zone, region or state", parameters, () =>
    page.refresh(),
  );
  async function update() {
    const [{ cluster, members }, history] = await Promise.all([
      loadMembers(signal),
      get("v1/cluster/history", { query: { seconds: 4 }, signal }),
    ]);
    const found = members.filter((one) =>
      filter.matches(one.name, one.zone, one.region, one.state),
    );
    patch(content, nodesCard(cluster, found, history));
    return members.length;
  }
  const page = live(signal, update, content);
  return [
    pageHeader("Nodes", "Choose a node to see its disk, its peers and its load.", filter.element),
    page.element,
  ];
}

/**
 * @param {string} name
 * @param {AbortSignal} signal
 */
function nodePage(name, signal) {
  const [head, tables] = [h("div", { class: "stack" }), h("div", { class: "stack" })];
  const [charts, feed] = [chartGrid(CHARTS, signal), new HistoryFeed(name, signal)];
  /** @type {NodeStats | undefined} The charts keep the last figures of a node that goes down. */
  let latest;

  async function update() {
    const { findings, cluster, members } = await loadMembers(signal);
    const member = members.find((one) => one.name === name);
    if (!member) {
      charts.element.hidden = true;
      patch(head, emptyState("There is no such node", "It may have left the cluster."));
      patch(tables);
      return members.length;
    }
    const [history, reply, { events }] = await Promise.all([
      feed.update(),
      get("v1/cluster/node-stats", { query: { node: name }, signal }),
      get("v1/cluster/events", { query: { node: name, limit: 10 }, signal }),
    ]);
    const { stats } = reply;
    latest = stats ? { ...stats, start: withoutSkew(stats, history) } : latest;
    patch(head, problems(member, cluster, findings, reply), summary(member, cluster));
    charts.element.hidden = !latest && history.nodes.length === 0;
    charts.show(lastMinutes(latest ? joined(history, latest) : history, 10));
    patch(
      tables,
      stats && [stats.peers.length > 0 && peersCard(stats.peers), namespacesCard(stats.namespaces)],
      card({ title: "Latest events" }, eventTable(events)),
    );
    return members.length;
  }
  const title = [h("a", { class: "crumb", href: address("nodes") }, "Nodes"), name];
  const description =
    "Requests are those of this node's clients. Replica load includes its work for other nodes.";
  return [
    pageHeader(title, description),
    live(signal, update, head, charts.element, tables).element,
  ];
}

/** @param {AbortSignal} signal */
async function loadMembers(signal) {
  const { findings, cluster, nodes } = await get("v1/cluster/findings", { signal });
  return { findings, cluster, members: membersOf(nodes) };
}

/**
 * Returns the start of `stats` on the clock of `history`. Both cover the same period, so a difference
 * of more than one point comes from a wrong clock.
 *
 * @param {NodeStats} stats
 * @param {HistoryReply} history
 */
function withoutSkew({ start, interval_ms }, history) {
  return Math.abs(start - history.start) > interval_ms ? history.start : start;
}

/**
 * @param {HistoryReply} history
 * @param {NodeStats} stats
 */
function joined(history, stats) {
  const shift = (history.start - stats.start) / history.interval_ms;
  const series = { ...history.series };
  for (const [name, points] of Object.entries(stats.series)) {
    series[name] = points.map((_, index) => points[index + shift] ?? null);
  }
  return { ...history, series };
}

/**
 * @param {NodeRow} member
 * @param {ClusterReply} cluster
 * @param {Finding[]} findings
 * @param {NodeStatsReply} reply
 */
function problems({ name, trouble }, { faults }, findings, { stats }) {
  const own = faults.filter(({ node, peer }) => node === name || peer === name);
  // The findings omit some faults and troubles of the serving node, so those come from the reports.
  const advice = findings.filter(
    ({ kind, nodes }) => nodes.includes(name) && !["fault", "node_degraded"].includes(kind),
  );
  return [
    !stats &&
      notice(
        "bad",
        `No response from ${name}`,
        "Check that the node runs, and that its peers can reach it.",
      ),
    ...advice.map((one) => notice(toneOf(one), one.message, withCode(one.action))),
    trouble && notice("warning", trouble),
    ...own.map(({ message, action }) => notice("warning", message, withCode(action))),
  ];
}

/**
 * @param {NodeRow} member
 * @param {ClusterReply} cluster
 */
function summary(member, cluster) {
  const led = new Map(Object.entries(cluster.shards.leaders)).get(member.name) ?? 0;
  const shards = h(
    "a",
    { href: address("shards", { filter: member.name }) },
    `${count(led)} of ${count(cluster.shards.count)}`,
  );
  return h(
    "section",
    { class: "card" },
    facts([
      ["State", h("div", { class: "badges" }, badges(member, cluster))],
      ["Region", member.region],
      ["Zone", member.zone],
      ["Partitions", count(member.partitions)],
      ["Shards led", cluster.shards.count > 0 && shards],
      ["Client address", member.client_address],
      ["Peer address", member.peer_address],
      ["Id", member.id],
    ]),
  );
}

/** @param {PeerLoad | NamespaceLoad} row */
const p99 = ({ latency_p99_seconds: value }) =>
  typeof value !== "number" ? muted("–") : duration(value);

/** @param {PeerLoad[]} peers */
function peersCard(peers) {
  const rows = table(
    "Peers",
    [
      { title: "Peer", cell: ({ name }) => h("strong", {}, nodeLink(name)) },
      {
        title: "Round trip now",
        kind: "number",
        cell: ({ round_trip_seconds: value }) =>
          typeof value !== "number" ? badge("No response", "bad") : duration(value),
      },
      {
        title: "Replica batches/s",
        kind: "number",
        cell: (one) => compact(one.requests_per_second),
      },
      { title: "p99", kind: "number", cell: p99 },
    ],
    peers.toSorted((a, b) => compareNames(a.name, b.name)),
  );
  return card({ title: "Peers", actions: muted("Last ten seconds") }, rows);
}

/** @param {NamespaceLoad[]} namespaces */
function namespacesCard(namespaces) {
  const rows = table(
    "Requests by namespace",
    [
      { title: "Namespace", cell: ({ name }) => h("strong", {}, name) },
      { title: "Reads/s", kind: "number", cell: (one) => compact(one.reads_per_second) },
      { title: "Writes/s", kind: "number", cell: (one) => compact(one.writes_per_second) },
      { title: "Errors/s", kind: "number", cell: (one) => compact(one.errors_per_second) },
      { title: "p99", kind: "number", cell: p99 },
    ],
    namespaces,
  );
  return card(
    { title: "Requests by namespace", actions: muted("Last ten seconds") },
    namespaces.length > 0 ? rows : muted("No client has sent this node a request for data."),
  );
}
