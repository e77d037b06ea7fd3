/** @file The keys that receive the most requests. */

import { get } from "../api/client.js";
import { keyOf } from "../api/keys.js";
import { address } from "../lib/address.js";
import { toBase64 } from "../lib/bytes.js";
import { h, patch } from "../lib/dom.js";
import { count, names } from "../lib/format.js";
import { keyText } from "../ui/key-text.js";
import { meter, muted, pageHeader, table } from "../ui/layout.js";
import { emptyState, live, notice } from "../ui/states.js";

/** @import { HotKeyRow } from "../api/types.js" */

/** @param {import("../app/routes.js").Context} context */
export function open({ signal }) {
  const content = h("div", { class: "stack" });
  async function update() {
    const {
      keys,
      nodes_reporting,
      nodes_unreachable: silent,
    } = await get("v1/cluster/hot-keys", { signal });
    const none = emptyState(
      "No key is hot",
      "A key appears here when it gets about 40 requests a second.",
    );
    patch(
      content,
      silent.length > 0 &&
        notice("warning", `No figures from ${names(silent)}`, "The rates may be too low."),
      h("section", { class: "card" }, keys.length > 0 ? hotKeyTable(keys) : none),
    );
    return nodes_reporting;
  }
  const description = "The busiest keys of the cluster, estimated from the last ten seconds.";
  return [pageHeader("Hot keys", description), live(signal, update, content).element];
}

/** @param {HotKeyRow[]} keys */
function hotKeyTable(keys) {
  /** @param {HotKeyRow} key */
  const rate = (key) => key.reads_per_second + key.writes_per_second;
  const most = Math.max(...keys.map(rate));
  return table(
    "Hot keys",
    [
      { title: "Key", kind: "wrap", cell: link },
      { title: "Namespace", cell: ({ namespace }) => namespace },
      { title: "Requests/s", cell: (key) => meter(rate(key) / most, count(rate(key))) },
      { title: "Reads/s", kind: "number", cell: (key) => count(key.reads_per_second) },
      { title: "Writes/s", kind: "number", cell: (key) => count(key.writes_per_second) },
      { title: "Partition", kind: "number", cell: ({ partition }) => String(partition) },
      { title: "Replicas", cell: ({ replicas }) => muted(replicas.join(", ")) },
    ],
    keys,
  );
}

/**
 * The report has only the start of a long key, which then serves as a prefix.
 *
 * @param {HotKeyRow} hot
 */
function link(hot) {
  const target = hot.truncated ? { prefix: hot.key ?? undefined } : { key64: toBase64(keyOf(hot)) };
  return h(
    "a",
    { href: address("data", { namespace: hot.namespace, ...target }) },
    keyText(keyOf(hot), 120),
  );
}
