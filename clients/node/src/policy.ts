// The policy of a namespace, with the names of this client and those of the HTTP API.

import { RingwoodError } from "./errors.js";
import { only, snakeCase, whole, type Consistency } from "./model.js";

/** The fields that `alterNamespace` changes. `null` removes a limit, a duration or a level. */
export interface PolicyChange {
  /** The TTL of later writes that have none. */
  defaultTtlSeconds?: number | null;
  /** The level of reads that name none. The default is a quorum. */
  readConsistency?: Consistency | null;
  /** The level of eventual writes that name none. The default is a quorum. */
  writeConsistency?: Consistency | null;
  /** Whether other nodes may accept an eventual write for replicas that are down. */
  sloppy?: boolean;
  /** Whether a sole replica syncs a write before it acknowledges it. */
  durability?: "synced" | "buffered";
  /** Whether the namespace refuses to be dropped, flushed or overwritten. */
  protected?: boolean;
  /** The time for which a cursor of the change feed stays valid. */
  keepChangesSeconds?: number | null;
  /** The time for which a strong namespace keeps changes for watches. */
  historySeconds?: number;
  /** The time for which a strong namespace keeps replaced values. */
  keepVersionsSeconds?: number | null;
  /** The largest value, in bytes. */
  valueLenMax?: number | null;
  /** The storage quota. */
  bytesMax?: number | null;
  /** The rate limit. */
  requestsPerSecond?: number | null;
  /** Whether a strong namespace at its quota deletes old keys to accept a write. */
  evict?: boolean;
  /** Whether eviction deletes only keys that have a TTL. */
  evictVolatile?: boolean;
  /** The part of a key that is hashed: `whole-key`, `braces` or `before:/`. */
  routing?: string;
  /** Whether the shards of a strong namespace split as they grow. It cannot be turned off. */
  autoSplit?: boolean;
  /** The number of shards at which splits stop. */
  shardsMax?: number;
  /** The size above which a shard splits. */
  splitBytes?: number;
}

/** The policy of a new namespace. These fields are fixed afterwards. */
export interface Policy extends PolicyChange {
  mode?: "eventual" | "strong";
  conflicts?: "lww" | "siblings" | "pn-counter" | "g-counter" | "or-set" | "g-set" | "lww-register";
  shards?: number;
  /** With `range`, the shards are key ranges that split as they grow. */
  partitioning?: "hash" | "range";
  /** It must equal the replication factor of the cluster. */
  replicas?: number;
}

export interface NamespaceInfo {
  name: string;
  /** A field that has its default may be missing. */
  policy: Policy & Record<string, unknown>;
  /** The region whose replicas vote in a strong namespace, if the cluster has regions. */
  home?: string;
}

type Fields = Record<string, unknown>;
export type InfoJson = { name: string; policy: Fields; home?: string };

const CHANGEABLE = [
  "defaultTtlSeconds",
  "readConsistency",
  "writeConsistency",
  "sloppy",
  "durability",
  "protected",
  "keepChangesSeconds",
  "historySeconds",
  "keepVersionsSeconds",
  "valueLenMax",
  "bytesMax",
  "requestsPerSecond",
  "evict",
  "evictVolatile",
  "routing",
  "autoSplit",
  "shardsMax",
  "splitBytes",
];
const FIXED = ["mode", "conflicts", "shards", "partitioning", "replicas", "home"];
/** The server may omit a field that has its default. */
const DEFAULTS: Fields = {
  read_consistency: "quorum",
  write_consistency: "quorum",
  protected: false,
  evict: false,
  evict_volatile: false,
  auto_split: false,
  partitioning: "hash",
  history_seconds: 300,
  shards_max: 256,
  split_bytes: 2 ** 32,
};

/** Checks the fields of a new policy or of a change, and gives them the names of the HTTP API. */
export function policyJson(policy: Policy, isNew: boolean): Fields {
  if (typeof policy !== "object") throw new TypeError("the policy must be an object");
  only(policy as Fields, ...CHANGEABLE, ...(isNew ? FIXED : []));
  const json: Fields = {};
  for (const [name, value] of Object.entries(policy as Fields)) {
    if (typeof value === "number") whole(name, value);
    if (value !== undefined) json[serverName(name)] = value;
  }
  return json;
}

export function infoOfJson({ name, policy, home }: InfoJson): NamespaceInfo {
  const renamed = Object.entries(policy).map(([field, value]) => [clientName(field), value]);
  return { name, policy: Object.fromEntries(renamed) as Fields, ...(home && { home }) };
}

/** Throws `NAMESPACE_EXISTS` unless the policy of the namespace has the wanted values. */
export function requireFields({ name, policy }: InfoJson, wanted: Fields): void {
  for (const [field, value] of Object.entries(wanted)) {
    const found = policy[field] ?? DEFAULTS[field] ?? null;
    if (found !== (value ?? DEFAULTS[field] ?? null)) {
      const detail = `${name} has ${clientName(field)} ${found}, not ${value}`;
      throw new RingwoodError("NAMESPACE_EXISTS", detail);
    }
  }
}

function serverName(name: string): string {
  return name === "defaultTtlSeconds" ? "default_ttl" : snakeCase(name);
}

function clientName(field: string): string {
  if (field === "default_ttl") return "defaultTtlSeconds";
  return field.replace(/_([a-z])/g, (_, letter: string) => letter.toUpperCase());
}
