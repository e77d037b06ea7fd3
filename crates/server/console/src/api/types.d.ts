/** @file The parts of the API's JSON bodies that the console uses. `/openapi.json` describes them. */

/** The response of each `GET` route with a fixed path. */
export interface Reports {
  "v1/whoami": Identity;
  "v1/cluster": Cluster;
  "v1/cluster/nodes": { nodes: Member[] };
  "v1/cluster/nodes/self": { node: string; version: string };
  "v1/cluster/partitions": { partitions: Partition[] };
  "v1/cluster/shards": { shards: Shard[] };
  "v1/cluster/moves": Moves;
  "v1/cluster/history": History;
  "v1/cluster/quotas": { quotas: Quota[] };
  "v1/cluster/hot-keys": HotKeys;
  "v1/cluster/where": Location;
  "v1/namespaces": { namespaces: Namespace[]; cursor: string | null };
  "v1/backups": { backups: Backup[] };
  "v1/backups/status": BackupStatus;
  "v1/tokens": { tokens: Token[]; enforced: boolean };
}

export type Role = "reader" | "writer" | "monitor" | "admin";

export interface Rights {
  role: Role;
  namespace: string | null;
  prefix: string | null;
  expires_at: number | null;
}

export interface Identity extends Rights {
  kind: "anonymous" | "file" | "issued";
  name: string;
}

export interface Token extends Rights {
  name: string;
  created_at: number;
  expired: boolean;
}

export interface Fault {
  kind: string;
  node: string;
  peer?: string;
  message: string;
  action: string;
}

export interface Cluster {
  cluster: string | null;
  epoch: number;
  nodes: Record<string, number>;
  partitions: number;
  replicas: number;
  partitions_under_replicated: number;
  partitions_stuck: number;
  partitions_unavailable: number;
  faults?: Fault[];
  shards: { count: number; leaderless: number; stuck: number; leaders: Record<string, number> };
  moves: number;
  rebuilding: number;
  rebalance_pending: boolean;
  upgrade_blocked_by: string[];
  keys_disputed: number;
  leader: string | null;
  awaits?: string;
  brake?: string;
  regions?: Region[];
}

export interface Region {
  name: string;
  state: "serving" | "filling" | "tie_breaker";
  local: boolean;
  replicas: number;
  nodes: number;
  nodes_reachable: number;
  partitions_incomplete: number;
  lag_seconds: number | null;
  reported_lag_seconds: number;
  queued_bytes: number;
}

export interface Member {
  name: string;
  id: string;
  state: "healthy" | "suspicious" | "down" | "permanently_failed" | "removed";
  why: string;
  trouble: string | null;
  leaving: boolean;
  zone: string;
  region: string;
  role: "data" | "coordinator";
  partitions: number;
  client_address: string;
}

export interface Partition {
  partition: number;
  replicas: string[];
  rebuilding: string[];
  under_replicated: boolean;
}

export interface Shard {
  namespace: string;
  shard: number;
  partition: number;
  leader: string | null;
  keys: number;
  bytes: number;
}

export interface Progress {
  bytes_copied: number;
  bytes_left: number | null;
  bytes_per_second: number;
  seconds_left: number | null;
}

export interface Move {
  partition: number;
  from: string | null;
  to: string | null;
  stage: string;
  wanted: string[];
}

export interface Moves {
  moves: Move[];
  progress: Progress | null;
}

export interface Plan {
  based_on: number;
  moves: unknown[];
  loads: { node: string; before: number; after: number; bytes_in: number; bytes_out: number }[];
  bytes: number;
  seconds: number;
  short_of_replicas: number;
  short_of_zones: number;
}

export interface History {
  start: number;
  interval_ms: number;
  series: Record<string, (number | null)[]>;
  nodes: { name: string; latest: Record<string, number> }[];
  nodes_unreachable: string[];
  nodes_outdated: string[];
}

export interface Quota {
  namespace: string;
  bytes: number | null;
  requests_per_second: number | null;
}

export interface Policy {
  mode: "eventual" | "strong";
  shards?: number;
  replicas: number;
  conflicts: string;
  routing: string;
  default_ttl: number | null;
  durability: string;
  read_consistency?: string;
  write_consistency?: string;
  sloppy: boolean;
  value_len_max: number | null;
  requests_per_second: number | null;
  bytes_max: number | null;
}

export interface Namespace {
  name: string;
  policy: Policy;
  home?: string;
}

/** Exactly one of the two fields is set. */
export interface KeyFields {
  key?: string;
  key64?: string;
}

export interface Entry extends KeyFields {
  type?: string;
  value?: string;
  /** The size in bytes of a large value, which the entry does not contain. */
  size?: number;
  values?: Entry[];
  content_type?: string;
  version?: string;
  revision?: string;
  lease?: string;
  context?: string;
  ttl?: number;
  /** Added by the console: the expiry on the browser's clock, which may differ from the server's. */
  deadline?: number;
  expires_at?: number;
}

export interface Collection {
  type: "hash" | "set" | "list" | "zset";
  revision: string;
  length: number;
  elements: { field?: string; value: string; score?: string }[];
  expires_at?: number;
}

export interface Location {
  partition: number;
  shard?: number;
  replicas: Replica[];
}

export interface Replica {
  node: string;
  state: Member["state"];
  joining: boolean;
  rebuilding: boolean;
  version?: string | null;
  siblings?: number;
  tombstone?: boolean;
  failure?: string;
}

export interface HotKey extends KeyFields {
  namespace: string;
  truncated: boolean;
  reads_per_second: number;
  writes_per_second: number;
  partition: number;
  replicas: string[];
}

export interface HotKeys {
  keys: HotKey[];
  nodes_reporting: number;
  nodes_unreachable: string[];
}

export interface Backup {
  id: string;
  state: string;
  problem: string | null;
  started_at: number | null;
  namespaces: { name: string; keys: number }[];
  key_id: string | null;
  stored_bytes: number;
}

export interface Job {
  number: number;
  kind: string;
  state: "running" | "succeeded" | "failed" | "cancelled";
  phase: string;
  url: string;
  started_at: number;
  partitions: number;
  partitions_done: number;
  keys: number;
  bytes: number;
  problem: string | null;
  error: string | null;
}

export interface BackupStatus {
  jobs: Job[];
  schedule: {
    url: string;
    every: number;
    keep: number | null;
    rate: number;
    next_at: number;
  } | null;
  last_backup: { id: string; url: string; age_seconds: number } | null;
  overdue: boolean;
}
