/** @file The text beside the ring picture: its legend, the nodes, and the details of a partition. */

import { h, svg } from "../../lib/dom.js";
import { count, plural, words } from "../../lib/format.js";
import { badge, card, muted, stateBadge } from "../../ui/layout.js";

/** @import { Health, Ring, RingNode, Role } from "./model.js" */

export const NODES_LISTED_MAX = 16;
const SHARDS_LISTED_MAX = 8;

/** @type {Record<Role, string>} */
const ROLES = {
  first: "First replica",
  replica: "Replica",
  suspected: "Not responding",
  down: "Down",
  receiving: "Receiving data",
  planned: "Planned replica",
};

/** @type {Record<Health, import("../../ui/layout.js").Tone>} */
const TONES = {
  replicated: "good",
  moving: "info",
  "under-replicated": "warning",
  unavailable: "bad",
};

export function legend() {
  /**
   * @param {string} style
   * @param {string} text
   */
  const item = (style, text) => h("li", {}, h("i", { class: style }), text);
  const tiles = [
    item("tile first", ROLES.first),
    item("tile replica", ROLES.replica),
    item("tile planned", "Planned"),
    item("tile down", "Node down"),
    item("leader", "Shard leader"),
  ];
  const rim = Object.entries(TONES).map(([health, tone]) => item(`edge ${tone}`, words(health)));
  return h(
    "figcaption",
    { class: "ring-legend" },
    h("ul", { "aria-label": "Tiles" }, tiles),
    h("ul", { "aria-label": "Rim" }, rim),
  );
}

/**
 * Lists the nodes by zone. In a large cluster it lists those with problems, and as many others as fit.
 *
 * @param {Ring} ring
 * @param {string} filter
 * @param {string | undefined} highlighted
 * @param {(name: string | undefined) => void} highlight
 */
export function nodeList({ cluster, nodes }, filter, highlighted, highlight) {
  const wanted = filter.trim().toLowerCase();
  const matching = [...nodes.values()].filter(({ name, zone }) =>
    `${name} ${zone}`.toLowerCase().includes(wanted),
  );
  /** @param {RingNode} node */
  const rank = ({ state }) => Number(state === "healthy");
  const listed =
    nodes.size > NODES_LISTED_MAX
      ? matching.toSorted((a, b) => rank(a) - rank(b)).slice(0, NODES_LISTED_MAX)
      : matching;
  const zones = Map.groupBy(listed, ({ zone }) => zone);

  /** @param {RingNode} node */
  function row(node) {
    const isOn = node.name === highlighted;
    const led = cluster.shards.leaders[node.name];
    const detail =
      node.role === "coordinator" ? "coordinator" : plural(node.partitions, "partition");
    return h(
      "button",
      {
        class: "node",
        "aria-pressed": String(isOn),
        onclick: () => highlight(isOn ? undefined : node.name),
      },
      swatch(node),
      h("strong", {}, node.name),
      node.state !== "healthy"
        ? stateBadge(node.state)
        : cluster.cluster !== null && node.name === cluster.leader && badge("Metadata leader"),
      h("small", {}, detail, led ? ` · leads ${plural(led, "shard")}` : ""),
    );
  }
  return [
    [...zones].flatMap(([zone, members]) => [
      zone && h("h3", { class: "zone" }, zone),
      ...members.map(row),
    ]),
    matching.length === 0 && h("p", { class: "muted" }, "No node or zone has this name."),
    matching.length > listed.length &&
      h(
        "p",
        { class: "muted" },
        `${count(matching.length - listed.length)} more. Search by name or zone.`,
      ),
  ];
}

/**
 * @param {Ring} ring
 * @param {number | undefined} partition
 */
export function partitionDetails({ slices }, partition) {
  const slice = slices[partition ?? -1];
  if (!slice) {
    const hint =
      "Point at the ring, or focus it and use the arrow keys. Select a node to highlight its partitions.";
    return card({ title: "Partition" }, h("p", { class: "muted" }, hint));
  }
  const { copies, health, move, shards } = slice;
  const rows = copies.map(({ node, role }) =>
    h(
      "li",
      {},
      swatch(node),
      h("strong", {}, node.name),
      muted(node.zone),
      h("span", {}, ROLES[role]),
    ),
  );
  const led = shards
    .slice(0, SHARDS_LISTED_MAX)
    .map(({ namespace, shard, leader }) =>
      h(
        "p",
        { class: "muted" },
        `Shard ${shard} of ${namespace} ${leader ? `is led by ${leader}` : "has no leader"}.`,
      ),
    );
  const route = move?.from && move.to ? ` from ${move.from} to ${move.to}` : "";
  return card(
    { title: `Partition ${partition}`, actions: badge(words(health), TONES[health]) },
    h("ul", { class: "copies" }, rows),
    move && h("p", { class: "muted" }, `Move${route}: ${words(move.stage).toLowerCase()}.`),
    led,
  );
}

/** @param {RingNode} node */
function swatch({ color, isDown }) {
  const square = svg("rect", { width: 12, height: 12, rx: 3, fill: color });
  return svg(
    "svg",
    { class: `node-swatch ${isDown ? "down" : ""}`, viewBox: "0 0 12 12", "aria-hidden": "true" },
    square,
  );
}
