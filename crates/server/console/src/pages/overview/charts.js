/** @file The charts of the overview. Their lines name the series of `/v1/cluster/history`. */

import { bytes, compact, duration, percent } from "../../lib/format.js";

/** @type {import("../../ui/chart.js").Definition[]} */
export const CHARTS = [
  {
    title: "Requests per second",
    lines: [
      { name: "reads_per_second", label: "Reads", color: "teal" },
      { name: "writes_per_second", label: "Writes", color: "blue" },
      { name: "redis_commands_per_second", label: "Redis", color: "violet" },
    ],
    format: compact,
    least: 10,
  },
  {
    title: "Latency",
    lines: [
      { name: "latency_p50_seconds", label: "p50", color: "teal" },
      { name: "latency_p99_seconds", label: "p99", color: "blue" },
      { name: "latency_p999_seconds", label: "p99.9", color: "violet" },
    ],
    format: duration,
    least: 0.001,
    isLogarithmic: true,
    whenEmpty: "No reads or writes in this period",
  },
  {
    title: "Errors per second",
    lines: [
      { name: "failed_per_second", label: "Failed (5xx)", color: "red" },
      { name: "rejected_per_second", label: "Rejected (4xx)", color: "amber" },
    ],
    format: compact,
    least: 10,
  },
  {
    title: "Replication lag",
    lines: [
      { name: "replication_lag_seconds", label: "Oldest hint", color: "blue" },
      { name: "hints_waiting", label: "Hints", color: "", format: compact },
      { name: "shard_lag_entries", label: "Raft entries", color: "", format: compact },
    ],
    format: duration,
    least: 10,
  },
  {
    title: "Disk",
    lines: [
      { name: "disk_used_bytes", label: "Used", color: "teal" },
      { name: "disk_writable_bytes", label: "Free", color: "", format: bytes },
    ],
    format: bytes,
    least: 1 << 20,
    isBinary: true,
  },
  {
    title: "Memory",
    lines: [
      { name: "memory_resident_bytes", label: "Process", color: "teal" },
      { name: "memory_engine_bytes", label: "Engine", color: "blue" },
    ],
    format: bytes,
    least: 1 << 20,
    isBinary: true,
  },
  {
    title: "Block cache",
    lines: [{ name: "cache_hit_ratio", label: "Hit ratio", color: "teal" }],
    format: percent,
    least: 1,
    whenEmpty: "No read has needed the cache",
  },
  {
    title: "CPU",
    lines: [{ name: "cpu_cores", label: "Cores in use", color: "teal" }],
    format: compact,
    least: 0.1,
  },
];
