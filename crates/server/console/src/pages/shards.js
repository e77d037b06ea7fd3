/** @file The table of the shards of all strong namespaces. */

import { get } from "../api/client.js";
import { keyOf } from "../api/keys.js";
import { h, patch } from "../lib/dom.js";
import { bytes, count, names, plural } from "../lib/format.js";
import { rowFilter, segmented } from "../ui/controls.js";
import { keyText } from "../ui/key-text.js";
import { card, muted, pageHeader, stateBadge, table } from "../ui/layout.js";
import { nodeLink } from "../ui/nodes.js";
import { emptyState, live } from "../ui/states.js";

/** @import { ShardRow } from "../api/types.js" */

const ROWS_MAX = 256;
const BOUND_LENGTH_MAX = 40;

/**
 * A retired shard owns no keys, so its health matters only if it needs an operator.
 *
 * @param {ShardRow} shard
 */
const stateOf = ({ role, state }) => (role === "retired" && state !== "stuck" ? role : state);

/**
 * The figures by which the table can be ordered, the greatest first.
 *
 * @type {Record<string, (shard: ShardRow) => number>}
 */
const ORDERS = {
  Problems: (shard) =>
    ["retired", "ready", "moving", "leaderless", "stuck"].indexOf(stateOf(shard)),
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
      .filter((one) => filter.matches(one.namespace, one.leader, stateOf(one), one.role))
      .sort((a, b) => rank(b) - rank(a));
    const retired = found.filter(({ role }) => role === "retired").length;
    const title =
      plural(found.length - retired, "shard") + (retired > 0 ? `, ${count(retired)} retired` : "");
    const actions = found.length > ROWS_MAX && muted(`The first ${ROWS_MAX} are shown`);
    const none =
      shards.length > 0
        ? emptyState("No matching shards", "Change the filter.")
        : emptyState("No strong namespaces", "Only a strong namespace has shards.");
    patch(
      content,
      card({ title, actions }, found.length > 0 ? shardTable(found.slice(0, ROWS_MAX)) : none),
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
      { title: "State", cell: (shard) => stateBadge(stateOf(shard)) },
      shards.some(({ bounds }) => bounds) && { title: "Range", kind: "wrap", cell: range },
      shards.some((one) => needsRoleBadge(one) || one.split_failure) && {
        title: "Split",
        cell: (one) => [
          needsRoleBadge(one) && stateBadge(one.role),
          typeof one.parent === "number" && muted(` from ${one.parent}`),
          one.role === "serving" && one.split_failure && muted(`Aborted: ${one.split_failure}`),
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

/** @param {ShardRow} shard */
function needsRoleBadge(shard) {
  return shard.role !== "serving" && shard.role !== stateOf(shard);
}

/** @param {ShardRow} shard */
function range({ bounds }) {
  if (!bounds) return muted("–");
  const start = keyOf(bounds.start);
  return [
    start.length > 0 ? keyText(start, BOUND_LENGTH_MAX) : muted("start"),
    muted(" to "),
    bounds.end ? keyText(keyOf(bounds.end), BOUND_LENGTH_MAX) : muted("end"),
  ];
}
