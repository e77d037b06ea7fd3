/** @file The addresses of the console's pages, such as `#/data?namespace=carts`. */

/** @typedef {Record<string, string | number | undefined>} Parameters */

/**
 * @param {string} page
 * @param {Parameters} [parameters] Empty values are left out.
 */
export function address(page, parameters = {}) {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(parameters)) {
    if (value !== undefined && value !== "") query.set(name, String(value));
  }
  return `#/${page}${query.size > 0 ? "?" : ""}${query}`;
}

export function currentAddress() {
  const [, page = "", query] = /^#\/([^?]*)\??(.*)$/.exec(location.hash) ?? [];
  return { page, parameters: new URLSearchParams(query) };
}

/**
 * Records a change within the current page, so that a reload or a shared link restores it.
 *
 * @param {Parameters} changes
 */
export function updateAddress(changes) {
  const { page, parameters } = currentAddress();
  history.replaceState(null, "", address(page, { ...Object.fromEntries(parameters), ...changes }));
}
