/** @file The table of regions with their replication lag. */

import { h } from "../../lib/dom.js";
import { bytes, count, duration, plural, words } from "../../lib/format.js";
import { badge, card, muted, table } from "../../ui/layout.js";

/** @import { ClusterReply, RegionRow } from "../../api/types.js" */

/** @param {RegionRow} region */
const isUnreachable = ({ nodes, nodes_reachable }) => nodes > 0 && nodes_reachable === 0;

/**
 * Returns the card, or `false` if no node has a region.
 *
 * @param {ClusterReply} cluster
 */
export function regionsCard({ regions = [] }) {
  if (regions.length === 0) return false;
  const rows = table(
    "Regions",
    [
      { title: "Region", cell: ({ name }) => name },
      { title: "State", cell: (region) => h("div", { class: "badges" }, badges(region)) },
      { title: "Replicas", kind: "number", cell: ({ replicas }) => count(replicas) },
      {
        title: "Reachable nodes",
        kind: "number",
        cell: ({ nodes, nodes_reachable }) => `${count(nodes_reachable)} of ${count(nodes)}`,
      },
      { title: "Lag", kind: "number", cell: (one) => (one.replicas > 0 ? lag(one) : muted("–")) },
      { title: "Queued", kind: "number", cell: ({ queued_bytes }) => bytes(queued_bytes) },
    ],
    regions,
  );
  return card({ title: "Regions" }, rows);
}

/** @param {RegionRow} region */
function lag({ lag_seconds, reported_lag_seconds }) {
  if (typeof lag_seconds === "number") return duration(lag_seconds);
  return reported_lag_seconds >= 1 ? `at least ${duration(reported_lag_seconds)}` : "unknown";
}

/** @param {RegionRow} region */
function badges(region) {
  const { state, local, partitions_incomplete } = region;
  return [
    isUnreachable(region)
      ? badge("Unreachable", "bad")
      : badge(words(state), state === "serving" ? "good" : "info"),
    state === "filling" && muted(`${plural(partitions_incomplete, "partition")} left`),
    local && badge("This node"),
  ];
}
