/**
 * @file The signed-in user. The token stays in the tab's session storage, so it survives a reload and
 * ends with the tab. The server enforces all permissions; the console only hides what would fail.
 */

import { get, setToken } from "../api/client.js";

const STORAGE_KEY = "ringwood-token";

/** @typedef {"list" | "read" | "readAll" | "write" | "configure" | "monitor" | "administer"} Ability */

/**
 * @typedef {object} Session
 * @property {import("../api/types.js").WhoAmIReply} identity
 * @property {(ability: Ability) => boolean} can
 */

/** @type {Record<import("../api/types.js").Role, Ability[]>} */
const ABILITIES = {
  monitor: ["list", "monitor"],
  reader: ["list", "read", "readAll"],
  writer: ["list", "read", "readAll", "write"],
  admin: ["list", "read", "readAll", "write", "configure", "monitor", "administer"],
};

/**
 * The abilities that remain for a token that is limited to a namespace.
 *
 * @type {Ability[]}
 */
const WITHIN_NAMESPACE = ["list", "read", "write", "configure"];

export const hasToken = () => sessionStorage.getItem(STORAGE_KEY) !== null;

export function forgetToken() {
  sessionStorage.removeItem(STORAGE_KEY);
  setToken(null);
}

/**
 * Asks the node whose token this is, and keeps the token if the node accepts it.
 *
 * @param {string | null} [token] By default the stored token, if there is one.
 * @returns {Promise<Session>}
 */
export async function identify(token = sessionStorage.getItem(STORAGE_KEY)) {
  setToken(token);
  const identity = await get("v1/whoami");
  if (token !== null) sessionStorage.setItem(STORAGE_KEY, token);
  const abilities = (ABILITIES[identity.role] ?? []).filter(
    (one) => identity.namespace === null || WITHIN_NAMESPACE.includes(one),
  );
  return { identity, can: (ability) => abilities.includes(ability) };
}
