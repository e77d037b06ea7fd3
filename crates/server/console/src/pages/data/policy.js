/** @file Describes the policy of a namespace in words. */

import { bytes, count, duration, plural, words } from "../../lib/format.js";
import { facts } from "../../ui/layout.js";

/** @import { Policy } from "../../api/types.js" */

/** @type {Record<string, string>} */
const CONFLICTS = {
  lww: "Last write wins",
  siblings: "Keeps siblings",
  "pn-counter": "Counters",
  "g-counter": "Growing counters",
  "or-set": "Sets",
  "g-set": "Growing sets",
  "lww-register": "Registers",
};

/** @param {Policy} policy */
export function kindOf({ mode, shards = 1, conflicts }) {
  return mode === "strong"
    ? `Strong, ${plural(shards, "shard")}`
    : (CONFLICTS[conflicts] ?? conflicts);
}

/**
 * Returns whether keys hold values that a user can write. The keys of a set namespace are elements.
 *
 * @param {Policy} policy
 */
export const holdsValues = ({ conflicts }) => !conflicts.endsWith("-set");

/** @param {Policy} policy */
export function policyFacts(policy) {
  const { read_consistency: reads = "quorum", write_consistency: writes = "quorum" } = policy;
  return facts([
    ["Kind", kindOf(policy)],
    ["Replicas", count(policy.replicas)],
    [
      "Reads / writes",
      policy.mode === "eventual" && `${reads} / ${policy.sloppy ? "sloppy " : ""}${writes}`,
    ],
    ["Durability", words(policy.durability)],
    ["Routing", policy.routing],
    ["Default TTL", policy.default_ttl !== null && duration(policy.default_ttl)],
    ["Largest value", policy.value_len_max !== null && bytes(policy.value_len_max)],
    ["Storage quota", policy.bytes_max !== null && bytes(policy.bytes_max)],
    ["Rate limit", policy.requests_per_second !== null && `${count(policy.requests_per_second)}/s`],
  ]);
}
