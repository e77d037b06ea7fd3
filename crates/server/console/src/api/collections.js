/** @file The requests for the elements of Redis collections, and the search among them. */

import { fromBase64, toBase64 } from "../lib/bytes.js";
import { ApiError, request } from "./client.js";
import { namespacePath } from "./keys.js";

/** @import { CollectionReply, CollectionType, Element } from "./types.js" */
/** @typedef {{ namespace: string, key: Uint8Array }} Address */
/** @typedef {{ position: number, element: Element }} Row */

export const PAGE_SIZE = 50;
/** A search reads up to this many parts, of this many elements, for one page. */
const [SEARCH_PARTS, SEARCH_PART_SIZE] = [20, 1000];
/** It replaces invalid bytes, so that the text within a binary value is found too. */
const DECODER = new TextDecoder();

/**
 * Returns up to a page of the elements from `start` on that contain `search`, in any letter case.
 * `end` is the position after the last element that was examined.
 *
 * @param {Address} address
 * @param {{ start: number, search: string }} range
 * @param {AbortSignal} signal
 */
export async function readElements({ namespace, key }, { start, search }, signal) {
  /** @type {Row[]} */
  const rows = [];
  const [limit, needle] = [search ? SEARCH_PART_SIZE : PAGE_SIZE, search.toLowerCase()];
  for (let [end, parts] = [start, 1]; ; parts++) {
    const query = { key64: toBase64(key), offset: end, limit };
    /** @type {CollectionReply} */
    const part = await request("GET", `${namespacePath(namespace)}/collections/`, {
      query,
      signal,
    });
    const partEnd = end + part.elements.length;
    for (const element of part.elements) {
      if (rows.length === PAGE_SIZE) break;
      if (!search || textsOf(element).some((text) => text.toLowerCase().includes(needle)))
        rows.push({ position: end, element });
      end++;
    }
    // Expired fields keep their positions, but are not listed.
    if (end === partEnd) end += part.expired ?? 0;
    if (!search || rows.length === PAGE_SIZE || end >= part.length || parts === SEARCH_PARTS)
      return { part, rows, start, end };
  }
}

/**
 * Replaces the element of `row` with `element`. Without one of them, it adds or removes an element.
 *
 * @param {Address} address
 * @param {CollectionType} type
 * @param {Row | undefined} row
 * @param {Element | undefined} element
 */
export async function editElement({ namespace, key }, type, row, element) {
  const position = type === "list" ? row?.position : undefined;
  const body = { type, position, old: row?.element, new: element };
  const query = { key64: toBase64(key) };
  await request("POST", `${namespacePath(namespace)}/collections/`, { query, body }).catch(
    (error) => {
      if (!(error instanceof ApiError && error.code === "PRECONDITION_FAILED")) throw error;
      const conflict =
        type === "stream" ? "The id is not above the last id" : "This element exists";
      const cause = element && type !== "list" ? `${conflict}, or the` : "The";
      throw new Error(`${cause} collection has changed since it was loaded. Nothing was saved.`);
    },
  );
}

/**
 * Returns whether the `value` of an element is the id of a stream, which is not encoded.
 *
 * @param {Element} element
 */
export const hasId = ({ stream }) => !!stream && !["group", "consumer"].includes(stream.record);

/** @param {Element} element */
function textsOf(element) {
  const { field, value, score, stream } = element;
  /** @param {string | null | undefined} base64 */
  const decode = (base64) => (base64 ? DECODER.decode(fromBase64(base64)) : "");
  const others = [field, stream?.group, stream?.consumer, ...(stream?.fields ?? [])].map(decode);
  return [hasId(element) ? value : decode(value), score ?? "", stream?.record ?? "", ...others];
}
