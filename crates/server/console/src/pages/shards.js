/** @file The table of the shards of all strong namespaces. */

import { get } from "../api/client.js";
import { h, patch } from "../lib/dom.js";
import { bytes, count, names, plural } from "../lib/format.js";
import { rowFilter, segmented } from "../ui/controls.js";
import { card, muted, pageHeader, stateBadge, table } from "../ui/layout.js";
import { nodeLink } from "../ui/nodes.js";
import { emptyState, live } from "../ui/states.js";

/** @import { ShardRow } from "../api/types.js" */

const ROWS_MAX = 256;

/**
 * The figures by which the table can be ordered, the greatest first.
 *
 * @type {Record<string, (shard: ShardRow) => number>}
 */
const ORDERS = {
  Problems: ({ state }) => ["ready", "moving", "leaderless", "stuck"].indexOf(state),
  Size: (shard) => shard.bytes,
  Lag: ({ lag }) => lag,
};

/** @param {import("../app/routes.js").Context} context */
export function open({ parameters, signal }) {
  const content = h("div");
  /** @type {ShardRow[]} */
  let shards = [];
  let order = "Problems";
  const filter = rowFilter("Filter by namespace, leader or state", parameters, draw);
  const orders = segmented("Order", Object.keys(ORDERS), order, (one) => ((order = one), draw()));

  function draw() {
    const rank = ORDERS[order] ?? (() => 0);
    const found = shards
      .filter(({ namespace, leader, state, role }) =>
        filter.matches(namespace, leader, state, role),
      )
      .sort((a, b) => rank(b) - rank(a));
    const actions = found.length > ROWS_MAX && muted(`The first ${ROWS_MAX} are shown`);
    const none =
      shards.length > 0
        ? emptyState("No matching shards", "Change the filter.")
        : emptyState("No strong namespaces", "Only a strong namespace has shards.");
    patch(
      content,
      card(
        { title: plural(found.length, "shard"), actions },
        found.length > 0 ? shardTable(found.slice(0, ROWS_MAX)) : none,
      ),
    );
  }
  async function update() {
    ({ shards } = await get("v1/cluster/shards", { signal }));
    draw();
    return new Set(shards.flatMap(({ voters }) => voters)).size;
  }
  const description = "The Raft groups of strong namespaces.";
  return [
    pageHeader("Shards", description, filter.element, orders),
    live(signal, update, content).element,
  ];
}

/** @param {ShardRow[]} shards */
function shardTable(shards) {
  return table(
    "Shards",
    [
      { title: "Namespace", cell: ({ namespace }) => h("strong", {}, namespace) },
      { title: "Shard", kind: "number", cell: ({ shard }) => String(shard) },
      { title: "State", cell: ({ state }) => stateBadge(state) },
      shards.some((one) => one.role !== "serving" || one.split_failure) && {
        title: "Split",
        cell: ({ role, parent, split_failure }) => [
          role !== "serving" && stateBadge(role),
          typeof parent === "number" && muted(` from ${parent}`),
          role === "serving" && split_failure && muted(`Aborted: ${split_failure}`),
        ],
      },
      { title: "Leader", cell: ({ leader }) => (leader ? nodeLink(leader) : muted("–")) },
      {
        title: "Voters",
        cell: ({ state, voters, wanted }) =>
          muted([names(voters), state === "moving" && ` → ${names(wanted)}`]),
      },
      shards.some(({ learners }) => learners.length > 0) && {
        title: "Learners",
        cell: ({ learners }) => muted(names(learners)),
      },
      { title: "Term", kind: "number", cell: ({ term }) => count(term) },
      { title: "Revision", kind: "number", cell: ({ revision }) => revision },
      { title: "Lag (entries)", kind: "number", cell: ({ lag }) => count(lag) },
      { title: "Keys", kind: "number", cell: ({ keys }) => count(keys) },
      { title: "Size", kind: "number", cell: (shard) => bytes(shard.bytes) },
    ],
    shards,
  );
}
