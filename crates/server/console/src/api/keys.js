/**
 * @file The requests for keys. A key travels as `key64`, because a browser would alter a path such as
 * `a/../b`, and cannot put arbitrary bytes into one.
 */

import { fromBase64, fromText, toBase64 } from "../lib/bytes.js";
import { ApiError, downloadSource, request } from "./client.js";

/** @import { EntryReply, NamespaceReply } from "./types.js" */

/**
 * An entry as the server sends it, which omits a field instead of setting it to `null`. The console
 * adds `deadline`: the expiry on the browser's clock, which may differ from the server's.
 *
 * @typedef {{ [Name in Exclude<keyof EntryReply, "values">]?: NonNullable<EntryReply[Name]> }
 *   & { values?: Entry[], deadline?: number }} Entry
 */

const CHANGED =
  "The key has changed since it was loaded, so nothing was saved. Copy your text, cancel, and reload the key.";
const EXISTS =
  "This key exists, so nothing was saved. Choose another key, or edit the existing one.";

/** @param {string} namespace */
export const namespacePath = (namespace) => `v1/namespaces/${encodeURIComponent(namespace)}`;

/**
 * Returns the bytes of the key in a response.
 *
 * @param {Pick<EntryReply, "key" | "key64">} fields
 */
export const keyOf = ({ key, key64 }) =>
  typeof key64 !== "string" ? fromText(key ?? "") : fromBase64(key64);

/**
 * Returns up to `limit` keys. The server may end a page early, so this follows a few cursors.
 *
 * @param {NamespaceReply} namespace
 * @param {{ prefix: string, cursor: string | undefined, limit: number }} range
 * @param {AbortSignal} signal
 */
export async function listKeys({ name, policy }, { prefix, cursor, limit }, signal) {
  // Only a scan with values reveals the keys that have siblings.
  const withValues = policy.conflicts === "siblings";
  /** @type {Entry[]} */
  const items = [];
  for (let attempt = 0; attempt < 5 && items.length < limit; attempt++) {
    const query = {
      prefix: prefix || undefined,
      cursor,
      limit: limit - items.length,
      keys_only: String(!withValues),
    };
    const page = await request("GET", `${namespacePath(name)}/kv`, { query, signal });
    items.push(...page.items);
    cursor = page.cursor ?? undefined;
    if (cursor === undefined || (withValues && items.length > 0)) break;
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
    /** @type {Entry} */
    const entry = await request("GET", `${namespacePath(namespace)}/kv/`, { query, signal });
    for (const one of entry.values ?? [entry]) {
      if (one.ttl !== undefined) one.deadline = Date.now() + one.ttl * 1000;
    }
    return entry;
  } catch (error) {
    if (error instanceof ApiError && error.code === "KEY_NOT_FOUND") return undefined;
    throw error;
  }
}

/**
 * Returns the address or the content of a large value, for the browser to save.
 *
 * @param {string} namespace
 * @param {Uint8Array} key
 * @param {string | undefined} version Selects one of several siblings.
 */
export function largeValueSource(namespace, key, version) {
  const query = { key64: toBase64(key), version };
  return downloadSource(`${namespacePath(namespace)}/raw/`, { query });
}

/**
 * Returns the seconds that a value has left, or `undefined` if it does not expire.
 *
 * @param {Entry} entry
 * @throws If the value has expired since it was read. Writing it again would revive it.
 */
export function timeLeft({ deadline }) {
  if (deadline === undefined) return undefined;
  const seconds = Math.ceil((deadline - Date.now()) / 1000);
  if (seconds <= 0)
    throw new Error("The value has expired since it was loaded, so nothing was saved.");
  return seconds;
}

/**
 * Stores a value in place of the versions in `seen`, or as a new key.
 *
 * A strong namespace checks atomically that the key is unchanged, and one with siblings keeps a
 * concurrent write. Any other namespace gets a check just before the write, which catches all but the
 * closest races.
 *
 * @param {NamespaceReply} namespace
 * @param {Uint8Array} key
 * @param {{ bytes: Uint8Array, contentType: string | undefined, ttl: number | undefined }} value
 * @param {Entry | undefined} seen
 */
export async function writeKey({ name, policy }, key, { bytes, contentType, ttl }, seen) {
  const replaced = seen && policy.conflicts === "siblings" ? seen : await readKey(name, key);
  const value = toBase64(bytes);
  // An earlier attempt with an unknown outcome may have stored this value.
  const isRepeated =
    replaced?.value !== undefined && toBase64(fromBase64(replaced.value)) === value;
  if (!isRepeated && !isSame(replaced, seen)) throw new Error(seen ? CHANGED : EXISTS);
  const query = { key64: toBase64(key), lease: replaced?.lease };
  const body = {
    value,
    content_type: contentType,
    ttl: ttl ?? (policy.default_ttl && !replaced?.lease ? "never" : undefined),
    context: takesContext(policy) ? replaced?.context : undefined,
  };
  const headers =
    policy.mode === "strong" ? { "If-Match": `"${replaced?.revision ?? 0}"` } : undefined;
  await request("PUT", `${namespacePath(name)}/kv/`, { query, headers, body });
}

/**
 * Deletes the versions in `seen`. It guards against concurrent writes like {@link writeKey}.
 *
 * @param {NamespaceReply} namespace
 * @param {Uint8Array} key
 * @param {Entry} seen
 */
export async function deleteKey({ name, policy }, key, seen) {
  /** @type {Record<string, string>} */
  const headers = {};
  if (policy.mode === "strong") headers["If-Match"] = `"${seen.revision}"`;
  if (takesContext(policy) && seen.context) headers["Ringwood-Context"] = seen.context;
  if (takesContext(policy) && policy.conflicts !== "siblings") {
    const current = await readKey(name, key);
    if (current && !isSame(current, seen)) {
      throw new Error(
        "The key has changed since it was loaded, so it was not deleted. Cancel, and reload it.",
      );
    }
  }
  await request("DELETE", `${namespacePath(name)}/kv/`, {
    query: { key64: toBase64(key) },
    headers,
  });
}

/**
 * @param {Entry | undefined} a
 * @param {Entry | undefined} b
 */
const isSame = (a, b) => !a === !b && a?.version === b?.version;

/**
 * Counters and sets merge concurrent changes by themselves, and refuse a causal context.
 *
 * @param {NamespaceReply["policy"]} policy
 */
const takesContext = ({ mode, conflicts }) =>
  mode === "eventual" && !/-(counter|set)$/.test(conflicts);
