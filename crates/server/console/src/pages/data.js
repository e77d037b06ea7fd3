/** @file The data pages: the list of namespaces, or the key browser of one of them. */

import { openBrowser } from "./data/browser.js";
import { openNamespaces } from "./data/namespaces.js";

/** @param {import("../app/routes.js").Context} context */
export function open(context) {
  const namespace = context.parameters.get("namespace");
  return namespace ? openBrowser(namespace, context) : openNamespaces(context);
}
