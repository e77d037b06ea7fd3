/** @file The table of the shards of all strong namespaces. */

import { get } from "../api/client.js";
import { keyOf } from "../api/keys.js";
import { h, patch } from "../lib/dom.js";
import { bytes, count, plural } from "../lib/format.js";
import { rowFilter, segmented } from "../ui/controls.js";
import { keyText } from "../ui/key-text.js";
import { badge, card, muted, pageHeader, stateBadge, table } from "../ui/layout.js";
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
  /** @type {Set<string>} */
  let running = new Set();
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
      card(
        { title, actions },
        found.length > 0 ? shardTable(found.slice(0, ROWS_MAX), running) : none,
      ),
    );
  }
  async function update() {
    const [listed, { nodes }] = await Promise.all([
      get("v1/cluster/shards", { signal }),
      get("v1/cluster/nodes", { signal }),
    ]);
    const up = nodes.filter(({ state }) => state === "healthy" || state === "suspicious");
    running = new Set(up.map(({ name }) => name));
    shards = listed.shards;
    draw();
    return running.size;
  }
  const description = "The Raft groups of strong namespaces.";
  return [
    pageHeader("Shards", description, filter.element, orders),
    live(signal, update, content).element,
  ];
}

/**
 * @param {ShardRow[]} shards
 * @param {Set<string>} running The names of the nodes that are not down.
 */
function shardTable(shards, running) {
  /** @param {string[]} all */
  const marked = (all) =>
    all.flatMap((name, index) => [
      index > 0 && ", ",
      running.has(name) ? name : badge(`${name} is down`, "bad"),
    ]);
  /** @param {ShardRow} shard */
  const copies = ({ state, voters, wanted, learners }) =>
    muted([
      marked(voters),
      state === "moving" && [" → ", ...marked(wanted)],
      learners.length > 0 && h("div", {}, "Learners: ", marked(learners)),
    ]);
  const rows = table(
    "Shards",
    [
      { title: "Namespace", kind: "wrap", cell: ({ namespace }) => h("strong", {}, namespace) },
      { title: "Shard", kind: "number", cell: ({ shard }) => String(shard) },
      { title: "State", kind: "wrap", cell: condition },
      shards.some(({ bounds }) => bounds) && { title: "Range", kind: "wrap", cell: range },
      {
        title: "Leader",
        kind: "wrap",
        cell: ({ leader }) => (leader ? nodeLink(leader) : muted("–")),
      },
      { title: "Voters", kind: "wrap", cell: copies },
      {
        title: "Revision",
        kind: "number",
        cell: ({ revision, term }) => [revision, h("div", {}, muted(`term ${count(term)}`))],
      },
      { title: "Lag (entries)", kind: "number", cell: ({ lag }) => count(lag) },
      { title: "Keys", kind: "number", cell: ({ keys }) => count(keys) },
      { title: "Size", kind: "number", cell: (shard) => bytes(shard.bytes) },
    ],
    shards,
  );
  rows.classList.add("dense");
  return rows;
}

/**
 * Returns the state of a shard, and its part in a split or merge.
 *
 * @param {ShardRow} shard
 */
function condition(shard) {
  const { role, parent, split_failure } = shard;
  return [
    stateBadge(stateOf(shard)),
    needsRoleBadge(shard) && [" ", stateBadge(role)],
    typeof parent === "number" && muted(` from ${parent}`),
    role === "serving" &&
      split_failure &&
      h("div", {}, muted(`Split or merge aborted: ${split_failure}`)),
  ];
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
