/** @file The key browser of one namespace: the list of keys beside the selected key. */

import { request } from "../../api/client.js";
import { namespacePath } from "../../api/keys.js";
import { address, updateAddress } from "../../lib/address.js";
import { fromBase64, toBase64 } from "../../lib/bytes.js";
import { h, replace } from "../../lib/dom.js";
import { button } from "../../ui/controls.js";
import { pageHeader } from "../../ui/layout.js";
import { emptyState, errorState, loadingState } from "../../ui/states.js";
import { editKey } from "./editor.js";
import { keyDetails } from "./key-details.js";
import { KeyList } from "./key-list.js";
import { holdsSets, policyFacts } from "./policy.js";
import { isPrimary, roleNotice } from "./role.js";
import { findVersions } from "./versions.js";

/** @import { Context } from "../../app/routes.js" */

/**
 * @param {string} name
 * @param {Context} context
 */
export function openBrowser(name, context) {
  const [body, actions] = [h("div", { class: "stack" }), h("span", { class: "actions" })];
  async function load() {
    replace(body, loadingState());
    try {
      const { content, versions, newKey } = browser(
        await request("GET", namespacePath(name), { signal: context.signal }),
        context,
      );
      replace(body, content);
      replace(actions, versions, newKey);
    } catch (error) {
      replace(body, errorState(error, load));
    }
  }
  load();
  const title = [h("a", { class: "crumb", href: address("data") }, "Namespaces"), name];
  return [pageHeader(title, "", actions), body];
}

/**
 * @param {import("../../api/types.js").NamespaceReply} namespace
 * @param {Context} context
 */
function browser(namespace, { session, parameters, signal }) {
  const details = h("div", { class: "stack key-details", tabindex: -1 });
  const list = new KeyList(
    namespace,
    parameters.get("prefix") ?? session.identity.prefix ?? "",
    signal,
    (key) => {
      select(key);
      details.scrollIntoView({ block: "nearest" });
    },
  );

  /** @param {Uint8Array | undefined} key */
  function select(key) {
    // Other pages name the stored key of an element, which begins with the key of its set.
    if (holdsSets(namespace.policy) && key?.includes(0)) key = key.subarray(0, key.indexOf(0));
    updateAddress({ key64: key && toBase64(key) });
    list.mark(key);
    const nothing = h(
      "div",
      { class: "card" },
      emptyState("No key selected", "Select a key to see its value and its replicas."),
    );
    replace(details, key ? keyDetails({ namespace, key, session, signal, onChange }) : nothing);
  }

  /** @param {Uint8Array | undefined} key The key that was written, or `undefined` after a delete. */
  function onChange(key) {
    if (signal.aborted) return;
    select(key);
    list.load();
    // The button that had the focus is gone. A dialog that is still open would keep the focus.
    setTimeout(() => details.focus({ preventScroll: true }));
  }

  const key64 = parameters.get("key64") ?? "";
  select(/^[\w-]+$/.test(key64) && key64.length % 4 !== 1 ? fromBase64(key64) : undefined);
  list.load();
  const canCreate = session.can("write") && isPrimary(namespace) && !holdsSets(namespace.policy);
  return {
    content: [
      roleNotice(namespace),
      h("div", { class: "card" }, policyFacts(namespace.policy)),
      h("div", { class: "browser" }, list.element, details),
    ],
    versions:
      Boolean(namespace.policy.keep_versions_seconds) &&
      button("Find versions", () => findVersions(list.prefix, select)),
    newKey:
      canCreate &&
      button("New key", () => editKey(namespace, { prefix: list.prefix }, onChange), {
        style: "primary",
      }),
  };
}
