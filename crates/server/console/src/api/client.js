/** @file Sends requests to the public API of the node that served the page, with the user's token. */

import { toPercent } from "../lib/bytes.js";
import { sentence } from "../lib/format.js";

/** The API lies beside `/ui/`, also behind a proxy that adds a path prefix. */
const ROOT = new URL("../", document.baseURI);
const READ_TIMEOUT_MS = 10_000;
/** A request that starts a backup job first checks the target on all nodes. */
const SLOW_TIMEOUT_MS = 90_000;

/** @type {string | null} */
let token = null;
/** @type {(() => void) | undefined} */
let unauthorized;

/** A failed request. The message states the cause, and the effect of a write if that is in doubt. */
export class ApiError extends Error {
  /**
   * @param {string} message
   * @param {number} status 0 if there was no response.
   * @param {string} [code] The error code of the API.
   */
  constructor(message, status, code) {
    super(message);
    this.status = status;
    this.code = code;
  }
}

/**
 * @typedef {object} Options
 * @property {Record<string, string | number | Uint8Array | undefined>} [query]
 * @property {Record<string, string>} [headers]
 * @property {unknown} [body] Sent as JSON.
 * @property {AbortSignal} [signal]
 * @property {boolean} [isSlow] Allows a read as much time as a write.
 */

/** @param {string | null} value */
export function setToken(value) {
  token = value;
}

/**
 * Sets the function to call when the server refuses the token.
 *
 * @param {(() => void) | undefined} callback
 */
export function onUnauthorized(callback) {
  unauthorized = callback;
}

/**
 * Reads one of the reports that have a fixed path.
 *
 * @template {keyof import("./types.js").Reports} Path
 * @param {Path} path
 * @param {Options} [options]
 * @returns {Promise<import("./types.js").Reports[Path]>}
 */
export const get = (path, options) => request("GET", path, options);

/**
 * Sends a request, and returns the JSON of the response.
 *
 * @param {"GET" | "PUT" | "POST" | "DELETE"} method
 * @param {string} path Without the leading slash.
 * @param {Options} [options]
 * @returns {Promise<any>}
 * @throws {ApiError}
 */
export async function request(method, path, options = {}) {
  const isWrite = method !== "GET";
  let response, text;
  try {
    response = await fetch(url(path, options), init(method, options));
    text = await response.text();
  } catch {
    const effect = isWrite ? " The change may or may not have been applied." : "";
    throw new ApiError(`The node at ${ROOT.host} does not respond.${effect}`, 0);
  }
  const body = parse(text);
  if (response.ok && (body !== undefined || text === "")) return body;
  if (response.status === 401 && !options.signal?.aborted) unauthorized?.();
  throw new ApiError(explain(response.status, body, isWrite), response.status, body?.code);
}

/**
 * Returns an address from which the browser can save a response of any size. A link cannot carry the
 * token, so with a token the response first goes into a blob, which browsers keep on disk if it is
 * large.
 *
 * @param {string} path
 * @param {Options} options
 * @returns {Promise<string | Blob>}
 * @throws {ApiError}
 */
export async function downloadSource(path, options) {
  if (token === null) return url(path, options).href;
  let response, text;
  try {
    // The transfer may take any time, so it has no timeout.
    const signal = options.signal ?? null;
    response = await fetch(url(path, options), { ...init("GET", options), signal });
    if (response.ok) return await response.blob();
    text = await response.text();
  } catch {
    throw new ApiError("The download broke off. Try again, or use ringwood get --file.", 0);
  }
  if (response.status === 401) unauthorized?.();
  const body = parse(text);
  throw new ApiError(explain(response.status, body, false), response.status, body?.code);
}

/**
 * @param {string} path
 * @param {Options} options
 */
function url(path, { query = {} }) {
  const url = new URL(path, ROOT);
  for (const [name, value] of Object.entries(query)) {
    if (value === undefined) continue;
    // `URLSearchParams` would replace the bytes that are not UTF-8.
    const pair =
      value instanceof Uint8Array
        ? `${name}=${toPercent(value)}`
        : new URLSearchParams({ [name]: String(value) });
    url.search += `${url.search && "&"}${pair}`;
  }
  return url;
}

/**
 * @param {string} method
 * @param {Options} options
 * @returns {RequestInit}
 */
function init(method, { headers, body, signal, isSlow }) {
  const timeout = AbortSignal.timeout(
    method === "GET" && !isSlow ? READ_TIMEOUT_MS : SLOW_TIMEOUT_MS,
  );
  return {
    method,
    headers: {
      ...headers,
      "Ringwood-Api-Style": "native",
      ...(token !== null && { Authorization: `Bearer ${token}` }),
      ...(body !== undefined && { "Content-Type": "application/json" }),
    },
    body: body === undefined ? null : JSON.stringify(body),
    // Keys and values must not reach the browser's disk cache.
    cache: "no-store",
    signal: signal ? AbortSignal.any([signal, timeout]) : timeout,
  };
}

/** @param {string} text */
function parse(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/**
 * @param {number} status
 * @param {{ detail?: string, outcome?: string } | undefined} problem Missing if a proxy responded.
 * @param {boolean} isWrite
 */
function explain(status, problem, isWrite) {
  const cause = sentence(problem?.detail ?? `unexpected response with status ${status}`);
  const outcome = problem?.detail ? problem.outcome : isWrite && "unknown";
  if (outcome === "unknown") return `${cause} The change may or may not have been applied.`;
  return outcome === "applied" ? `${cause} The change has been applied.` : cause;
}
