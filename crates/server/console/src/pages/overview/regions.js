/** @file The table of regions with their replication lag, and the findings about them. */

import { h } from "../../lib/dom.js";
import { bytes, count, duration, plural, words } from "../../lib/format.js";
import { badge, card, muted, table } from "../../ui/layout.js";

/** @import { ClusterReply, RegionRow } from "../../api/types.js" */

/** The lag above which a reachable region needs attention. */
const LAG_SECONDS_MAX = 10;

/** @param {RegionRow} region */
export const isUnreachable = ({ nodes, nodes_reachable }) => nodes > 0 && nodes_reachable === 0;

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

/**
 * @param {ClusterReply} cluster
 * @returns {Generator<import("./findings.js").Finding>}
 */
export function* regionProblems({ regions = [] }) {
  for (const region of regions) {
    const { name, replicas, reported_lag_seconds } = region;
    if (isUnreachable(region)) {
      const effect = replicas > 0 ? " Requests at `each-quorum` or `all` fail." : "";
      yield {
        tone: replicas > 0 ? "bad" : "warning",
        title: `The region ${name} is unreachable`,
        advice: `Either it is down, or the link is cut and it still serves its own clients.${effect} The regions catch up when it returns. Do not remove single nodes.`,
      };
    } else if (reported_lag_seconds > LAG_SECONDS_MAX) {
      yield {
        tone: "warning",
        title: `The region ${name} lags by ${lag(region)}`,
        advice: "Its clients read older data. If the lag does not shrink, check the link.",
      };
    }
  }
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
