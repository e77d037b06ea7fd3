/** @file The ring page: the picture, the list of nodes, and the details of one partition. */

import { get } from "../api/client.js";
import { updateAddress } from "../lib/address.js";
import { h, patch, replace } from "../lib/dom.js";
import { segmented, textInput } from "../ui/controls.js";
import { card, pageHeader } from "../ui/layout.js";
import { live } from "../ui/states.js";
import { movesProgress } from "./operations/moves.js";
import { buildRing, groupings } from "./ring/model.js";
import { legend, NODES_LISTED_MAX, nodeList, partitionDetails } from "./ring/panels.js";
import { Picture } from "./ring/picture.js";

/** @import { Ring } from "./ring/model.js" */

/** @param {import("../app/routes.js").Context} context */
export function open({ parameters, signal }) {
  const load = ringLoader(signal);
  /** @type {Ring} */
  let ring;
  let grouping = parameters.get("by") ?? "";
  let highlighted = parameters.get("node") ?? undefined;
  const picture = new Picture(
    parameters.has("partition") ? Number(parameters.get("partition")) : undefined,
    drawDetails,
  );
  const [nodes, details, moves, switcher] = [
    h("div", { class: "node-list" }),
    h("div"),
    h("div"),
    h("div"),
  ];
  const filter = textInput({
    type: "search",
    placeholder: "Find a node",
    "aria-label": "Find a node",
    oninput: drawNodes,
  });

  function draw() {
    const choices = groupings(ring);
    const chosen = choices.includes(grouping) ? grouping : (choices[0] ?? "");
    if (switcher.textContent !== choices.join("")) {
      replace(
        switcher,
        segmented(
          "Tracks",
          choices,
          chosen,
          (by) => ((grouping = by), updateAddress({ by }), draw()),
        ),
      );
    }
    if (!ring.nodes.has(highlighted ?? "")) highlighted = undefined;
    picture.show(ring, chosen, highlighted);
    filter.hidden = ring.nodes.size <= NODES_LISTED_MAX;
    drawNodes();
    drawDetails();
  }

  function drawNodes() {
    patch(
      nodes,
      nodeList(
        ring,
        filter.value,
        highlighted,
        (node) => ((highlighted = node), updateAddress({ node }), draw()),
      ),
    );
  }

  function drawDetails() {
    patch(details, partitionDetails(ring, picture.cursor));
  }

  async function update() {
    const state = await load();
    ring = buildRing(state);
    draw();
    patch(
      moves,
      (state.moves.moves.length > 0 || state.moves.progress) &&
        card({ title: "Moves" }, movesProgress(state.moves, 5)),
    );
    return state.members.length;
  }

  const figure = h("figure", { class: "card ring-card" }, picture.element, legend());
  const side = h(
    "div",
    { class: "stack" },
    card({ title: "Nodes" }, filter, nodes),
    details,
    moves,
  );
  const page = live(signal, update, h("div", { class: "ring-page" }, figure, side));
  const description = "Each slice is a partition. Its tiles show where the replicas are.";
  return [pageHeader("Ring", description, switcher), page.element];
}

/**
 * Returns a function that loads the state of the ring. The list of partitions is large, and is
 * fetched again only when the summary shows a change.
 *
 * @param {AbortSignal} signal
 * @returns {() => Promise<import("./ring/model.js").State>}
 */
function ringLoader(signal) {
  /** @type {{ partitions: import("../api/types.js").PartitionRow[] }} */
  let placement;
  let loadedFor = "";
  return async () => {
    const [cluster, { nodes }] = await Promise.all([
      get("v1/cluster", { signal }),
      get("v1/cluster/nodes", { signal }),
    ]);
    const version = JSON.stringify([
      cluster.epoch,
      cluster.nodes,
      cluster.rebuilding,
      cluster.partitions_under_replicated,
    ]);
    const [current, moves, { shards }] = await Promise.all([
      version === loadedFor ? placement : get("v1/cluster/partitions", { signal }),
      cluster.moves + cluster.rebuilding > 0
        ? get("v1/cluster/moves", { signal })
        : { moves: [], progress: null },
      cluster.shards.count > 0 ? get("v1/cluster/shards", { signal }) : { shards: [] },
    ]);
    [placement, loadedFor] = [current, version];
    return { cluster, members: nodes, partitions: placement.partitions, moves, shards };
  };
}
