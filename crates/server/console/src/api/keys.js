/**
 * @file The requests for keys. A key travels as `key64`, because a browser would alter a path such as
 * `a/../b`, and cannot put arbitrary bytes into one.
 */

import { fromBase64, fromText, toBase64 } from "../lib/bytes.js";
import { ApiError, request } from "./client.js";

/** @import { Collection, Entry, KeyFields, Namespace } from "./types.js" */

/** @param {string} namespace */
export const namespacePath = (namespace) => `v1/namespaces/${encodeURIComponent(namespace)}`;

/**
 * Returns the bytes of the key in a response.
 *
 * @param {KeyFields} fields
 */
export const keyOf = ({ key, key64 }) =>
  key64 === undefined ? fromText(key ?? "") : fromBase64(key64);

/**
 * Returns up to `limit` keys. The server may end a page early, so this follows a few cursors.
 *
 * @param {Namespace} namespace
 * @param {{ prefix: string, cursor: string | undefined, limit: number }} range
 * @param {AbortSignal} signal
 */
export async function listKeys({ name, policy }, { prefix, cursor, limit }, signal) {
  // Only a scan with values reveals the keys that have siblings.
  const keys_only = String(policy.conflicts !== "siblings");
  /** @type {Entry[]} */
  const items = [];
  for (let attempt = 0; attempt < 5 && items.length < limit; attempt++) {
    const query = {
      prefix: prefix || undefined,
      cursor,
      limit: limit - items.length,
      keys_only,
    };
    const page = await request("GET", `${namespacePath(name)}/kv`, { query, signal });
    items.push(...page.items);
    cursor = page.cursor ?? undefined;
    if (cursor === undefined) break;
  }
  return { items, cursor };
}

/**
 * Reads a key. Returns `undefined` if it does not exist.
 *
 * @param {string} namespace
 * @param {Uint8Array} key
 * @param {AbortSignal} [signal]
 * @returns {Promise<Entry | undefined>}
 */
export async function readKey(namespace, key, signal) {
  try {
    const query = { key64: toBase64(key) };
    return await request("GET", `${namespacePath(namespace)}/kv/`, { query, signal });
  } catch (error) {
    if (error instanceof ApiError && error.code === "KEY_NOT_FOUND") return undefined;
    throw error;
  }
}

/**
 * Reads the first elements of a hash, list, set or sorted set.
 *
 * @param {string} namespace
 * @param {Uint8Array} key
 * @param {AbortSignal} signal
 * @returns {Promise<Collection>}
 */
export function readCollection(namespace, key, signal) {
  const query = { key64: toBase64(key), limit: 100 };
  return request("GET", `${namespacePath(namespace)}/collections/`, { query, signal });
}

/**
 * Stores a value in place of the versions in `replaced`, or as a new key.
 *
 * A strong namespace checks atomically that the key is unchanged, and one with siblings keeps a
 * concurrent write. Any other namespace gets a check just before the write, which catches all but the
 * closest races.
 *
 * @param {Namespace} namespace
 * @param {Uint8Array} key
 * @param {{ bytes: Uint8Array, contentType: string | undefined, ttl: number | undefined }} value
 * @param {Entry | undefined} replaced
 */
export async function writeKey({ name, policy }, key, { bytes, contentType, ttl }, replaced) {
  const isStrong = policy.mode === "strong";
  const keepsConcurrentWrite = policy.conflicts === "siblings" && replaced !== undefined;
  if (!keepsConcurrentWrite && (await readKey(name, key))?.version !== replaced?.version) {
    throw new Error(
      replaced
        ? "The key has changed since it was loaded, so nothing was saved. Reload the key and edit it again."
        : "This key exists, so nothing was saved. Choose another key, or edit the existing one.",
    );
  }
  const query = { key64: toBase64(key), lease: replaced?.lease };
  const body = {
    value: toBase64(bytes),
    content_type: contentType,
    ttl: ttl ?? (policy.default_ttl && !replaced?.lease ? "never" : undefined),
    context: takesContext(policy) ? replaced?.context : undefined,
  };
  const headers = isStrong ? { "If-Match": `"${replaced?.revision ?? 0}"` } : undefined;
  await request("PUT", `${namespacePath(name)}/kv/`, { query, headers, body });
}

/**
 * Deletes the versions in `entry`, as far as the namespace can tell them from later ones.
 *
 * @param {Namespace} namespace
 * @param {Uint8Array} key
 * @param {Entry} entry
 */
export async function deleteKey({ name, policy }, key, { revision, context }) {
  /** @type {Record<string, string>} */
  const headers = {};
  if (policy.mode === "strong") headers["If-Match"] = `"${revision}"`;
  else if (takesContext(policy) && context) headers["Ringwood-Context"] = context;
  await request("DELETE", `${namespacePath(name)}/kv/`, {
    query: { key64: toBase64(key) },
    headers,
  });
}

/**
 * Counters and sets merge concurrent changes by themselves, and refuse a causal context.
 *
 * @param {Namespace["policy"]} policy
 */
const takesContext = ({ mode, conflicts }) =>
  mode === "eventual" && !/-(counter|set)$/.test(conflicts);
