/** @file The top of the overview: the verdict on the cluster's health, and its key figures. */

import { h } from "../../lib/dom.js";
import { bytes, compact, count, duration, plural } from "../../lib/format.js";
import { findingList, toneOf } from "../../ui/findings.js";

/** @import { ClusterReply, Finding, HistoryReply } from "../../api/types.js" */

const VERDICTS = { good: "Healthy", warning: "Needs attention", bad: "Some requests fail" };

/**
 * @param {ClusterReply} cluster
 * @param {Finding[]} findings
 */
export function healthSummary(cluster, findings) {
  const tone = findings[0] ? toneOf(findings[0]) : "good";
  const calm =
    cluster.moves > 0
      ? `Nothing needs attention. ${plural(cluster.moves, "partition")} left to move.`
      : "Nothing needs attention.";
  const verdict = h(
    "header",
    { role: "status" },
    h("h2", {}, VERDICTS[tone]),
    tone === "good" && h("p", { class: "muted" }, calm),
  );
  const list = findings.length > 0 && findingList(findings);
  return h("section", { class: `card health ${tone}`, "aria-label": "Health" }, verdict, list);
}

/**
 * @param {ClusterReply} cluster
 * @param {HistoryReply} history
 */
export function tiles(cluster, history) {
  /** @param {string} name */
  const latest = (name) => history.series[name]?.slice(-3).findLast((point) => point !== null);
  /**
   * @param {number | undefined} value
   * @param {(value: number) => string} format
   */
  const shown = (value, format) => (value === undefined ? "–" : format(value));
  const { healthy = 0, removed = 0 } = cluster.nodes;
  const members = Object.values(cluster.nodes).reduce((sum, nodes) => sum + nodes, 0) - removed;
  const replicated = cluster.partitions - cluster.partitions_under_replicated;
  const rates = ["reads_per_second", "writes_per_second", "redis_commands_per_second"].map(latest);
  const requests = rates.reduce((sum, rate) => (rate === undefined ? sum : (sum ?? 0) + rate));
  const p99 = latest("latency_p99_seconds");
  return h(
    "dl",
    { class: "tiles" },
    tile("Healthy nodes", count(healthy), `of ${count(members)}`, healthy < members),
    tile(
      "Replicated partitions",
      count(replicated),
      `of ${count(cluster.partitions)}`,
      replicated < cluster.partitions,
    ),
    tile(
      "Requests per second",
      shown(requests, compact),
      p99 === undefined ? "" : `p99 ${duration(p99)}`,
    ),
    tile(
      "Disk used",
      shown(latest("disk_used_bytes"), bytes),
      `${shown(latest("disk_writable_bytes"), bytes)} free`,
    ),
  );
}

/**
 * @param {string} name
 * @param {string} value
 * @param {string} detail
 */
function tile(name, value, detail, isShort = false) {
  const figure = h("b", { class: isShort && "warning-text" }, value);
  return h(
    "div",
    { class: "card" },
    h("dt", {}, name),
    h("dd", {}, figure, " ", h("span", { class: "muted" }, detail)),
  );
}
