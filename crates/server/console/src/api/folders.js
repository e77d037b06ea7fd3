/**
 * @file Lists one level of a tree of keys. The server has no folders, so a scan that ends inside a
 * folder continues behind it. The cost therefore does not depend on the size of a folder.
 */

import { toBase64 } from "../lib/bytes.js";
import { request } from "./client.js";
import { keyOf, namespacePath } from "./keys.js";

/** A listing ends once it has this many children, or has made this many requests. */
const CHILDREN = 50;
const REQUESTS_MAX = 25;

/**
 * @typedef {{ path: Uint8Array, isFolder: boolean, type: string | undefined }} Child
 * @typedef {{ start?: Uint8Array, cursor?: string }} Position
 */

/**
 * Returns some keys and folders directly below `prefix`, and the position of further ones. The path
 * of a folder ends with the separator.
 *
 * @param {{ namespace: string, prefix: Uint8Array, separator: number }} level The separator is ASCII.
 * @param {Position} from
 * @param {AbortSignal} signal
 */
export async function listFolder({ namespace, prefix, separator }, from, signal) {
  /** @type {Map<string, Child>} */
  const children = new Map();
  /** @type {Position | undefined} */
  let next = from;
  for (let requests = 0; next && requests < REQUESTS_MAX && children.size < CHILDREN; requests++) {
    /** @type {{ items: import("./keys.js").Entry[], cursor: string | null }} */
    const { items, cursor } = await request("GET", `${namespacePath(namespace)}/kv`, {
      query: {
        ...next,
        prefix: prefix.length > 0 ? prefix : undefined,
        limit: CHILDREN,
        keys_only: "true",
      },
      signal,
    });
    let last;
    for (const item of items) {
      const key = keyOf(item);
      const end = key.indexOf(separator, prefix.length) + 1;
      last = { path: end > 0 ? key.subarray(0, end) : key, isFolder: end > 0, type: item.type };
      children.set(toBase64(last.path), last);
    }
    if (!cursor) next = undefined;
    else if (last?.isFolder) next = { start: last.path.with(-1, separator + 1) };
    else next = { ...next, cursor };
  }
  return { children: [...children.values()], next };
}
