/**
 * @file Finds the problems that only a node's own metrics show, such as an expiring certificate. They
 * concern the node that serves the console.
 */

import { duration } from "../../lib/format.js";

/** @import { Finding } from "./findings.js" */

const NOTICE_SECONDS = 14 * 86_400;
const EXPIRY = "ringwood_tls_certificate_expiry_timestamp_seconds";
const CERTIFICATES = { client: "client certificate", peer: "peer certificate", peer_ca: "peer CA" };
const SEE_LOG = "The node's log gives the cause.";

/**
 * Each row is a gauge, the value above which it is a finding, and the finding. `@` is the node.
 *
 * @type {[metric: string, limit: number, tone: Finding["tone"], title: string, advice: string][]}
 */
const GAUGES = [
  [
    "ringwood_store_failed",
    0,
    "bad",
    "@ rejects writes after a disk error",
    "Check the disk and the log, and then restart the node.",
  ],
  [
    "ringwood_disk_full",
    0,
    "bad",
    "The disk of @ is full",
    "Puts resume once you delete keys or free disk space.",
  ],
  ["ringwood_audit_log_failing", 0, "warning", "@ cannot write its audit log", SEE_LOG],
  [
    'ringwood_tls_reload_failing{port="client"}',
    0,
    "warning",
    "@ cannot load the TLS files for clients",
    SEE_LOG,
  ],
  [
    'ringwood_tls_reload_failing{port="peer"}',
    0,
    "warning",
    "@ cannot load the TLS files for peers",
    SEE_LOG,
  ],
];

/** The metrics that {@link nodeFindings} reads, separated by commas. */
export const METRIC_NAMES = [EXPIRY, ...GAUGES.map(([metric]) => metric.split("{")[0])].join();

/**
 * @param {string} page The text of `/metrics`.
 * @param {string} node
 * @returns {Generator<Finding>}
 */
export function* nodeFindings(page, node) {
  const samples = new Map(
    page.split("\n").map((line) => /** @type {[string, string]} */ (line.split(" "))),
  );
  for (const [metric, limit, tone, title, advice] of GAUGES) {
    if (Number(samples.get(metric)) > limit)
      yield { tone, title: title.replace("@", node), advice };
  }
  for (const [label, name] of Object.entries(CERTIFICATES)) {
    const expiry = samples.get(`${EXPIRY}{certificate="${label}"}`);
    const left = Number(expiry) - Date.now() / 1000;
    // The cluster lists an expired peer certificate among its faults.
    if (left < NOTICE_SECONDS && (left > 0 || label !== "peer")) {
      const title = `The ${name} of ${node} ${left > 0 ? `expires in ${duration(left)}` : "has expired"}`;
      yield {
        tone: left > 0 ? "warning" : "bad",
        title,
        advice: "Renew it. The node loads the new files without a restart.",
      };
    }
  }
}
