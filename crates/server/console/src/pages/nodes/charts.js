/** @file The charts of one node. Their lines name the series of `/v1/cluster/node-stats`. */

import { bytes, compact, duration } from "../../lib/format.js";
import { CHARTS as OF_HISTORY } from "../overview/charts.js";

const LATENCY = { format: duration, least: 0.001, isLogarithmic: true };
const SIZE = { format: bytes, least: 1 << 20, isBinary: true };

/** @type {import("../../ui/chart.js").Definition[]} */
export const CHARTS = [
  ...OF_HISTORY.slice(0, 2),
  {
    title: "Sync latency",
    lines: [
      { name: "sync_p50_seconds", label: "p50", color: "teal" },
      { name: "sync_p99_seconds", label: "p99", color: "blue" },
    ],
    ...LATENCY,
    whenEmpty: "No syncs in this period",
  },
  {
    title: "Peer latency",
    lines: [
      { name: "peer_p50_seconds", label: "p50", color: "teal" },
      { name: "peer_p99_seconds", label: "p99", color: "blue" },
    ],
    ...LATENCY,
    whenEmpty: "No eventual replica requests",
  },
  {
    title: "Replica load per second",
    lines: [
      { name: "engine_reads_per_second", label: "Lookups", color: "teal" },
      { name: "engine_writes_per_second", label: "Records written", color: "blue" },
    ],
    format: compact,
    least: 10,
  },
  {
    title: "Syncs per second",
    lines: [
      { name: "syncs_per_second", label: "Syncs", color: "teal" },
      { name: "log_bytes_per_second", label: "Log", color: "", format: bytes },
    ],
    format: compact,
    least: 10,
  },
  {
    title: "Compaction per second",
    lines: [
      { name: "compaction_bytes_per_second", label: "Compacted", color: "teal" },
      { name: "flush_bytes_per_second", label: "Flushed", color: "blue" },
    ],
    ...SIZE,
  },
  {
    title: "Compaction debt",
    lines: [
      { name: "compaction_debt_bytes", label: "To rewrite", color: "teal" },
      { name: "write_stalls_per_second", label: "Write stalls/s", color: "", format: compact },
    ],
    ...SIZE,
  },
  ...OF_HISTORY.slice(2),
];
