/**
 * @file Joins the reports on the cluster into one model of the ring, and divides it into tracks.
 *
 * A track is one concentric circle of the picture. A small cluster has a track for each node. A
 * larger one has a track for each zone, or for each position in the list of replicas.
 */

import { compareNames } from "../../lib/format.js";

/** @import { ClusterReply, NodeRow, MoveRow, MovesReply, PartitionRow, ShardRow } from "../../api/types.js" */

/** @typedef {{ cluster: ClusterReply, members: NodeRow[], partitions: PartitionRow[], moves: MovesReply, shards: ShardRow[] }} State */
/** @typedef {NodeRow & { color: string, isDown: boolean }} RingNode */
/** @typedef {"first" | "replica" | "suspected" | "down" | "receiving" | "planned"} Role */
/** @typedef {{ node: RingNode, role: Role }} Copy */
/** @typedef {"replicated" | "moving" | "under-replicated" | "unavailable"} Health */
/** @typedef {{ copies: Copy[], health: Health, move: MoveRow | undefined, shards: ShardRow[] }} Slice */
/** @typedef {{ cluster: ClusterReply, nodes: Map<string, RingNode>, zones: string[], slices: Slice[] }} Ring */

/**
 * @typedef {object} Tracks
 * @property {{ label: string, startsGroup: boolean, isDown: boolean }[]} list From the outside in.
 * @property {(copies: Copy[]) => number[]} place Returns the track of each copy of a partition.
 */

const TRACKS_MAX = 16;
/** The hues of the nodes run from green to violet. Red and amber are left to signal trouble. */
const [HUE_FIRST, HUE_LAST] = [172, 308];
/** Nodes share colours beyond this number, which bounds the number of paths in the picture. */
const HUES_MAX = 24;

/**
 * @param {State} state
 * @returns {Ring}
 */
export function buildRing({ cluster, members, partitions, moves, shards }) {
  const sorted = members.filter(({ state }) => state !== "removed");
  sorted.sort((a, b) => compareNames(a.zone, b.zone) || compareNames(a.name, b.name));
  const nodes = new Map(
    sorted.map((member, index) => {
      const isDown = member.state === "down" || member.state === "permanently_failed";
      return [member.name, { ...member, color: color(index, sorted.length), isDown }];
    }),
  );
  const movesByPartition = new Map(moves.moves.map((move) => [move.partition, move]));
  const current = shards.filter(({ role }) => role !== "retired");
  const shardsByPartition = Map.groupBy(current, (shard) => shard.partition);
  const slices = partitions.map((partition) => {
    const move = movesByPartition.get(partition.partition);
    const copies = copiesOf(partition, move, nodes);
    return {
      copies,
      move,
      health: healthOf(partition, copies, move),
      shards: shardsByPartition.get(partition.partition) ?? [],
    };
  });
  return { cluster, nodes, zones: [...new Set(sorted.map(({ zone }) => zone))], slices };
}

/**
 * Returns the ways to divide this ring into tracks, the most telling first.
 *
 * @param {Ring} ring
 */
export function groupings({ nodes, zones }) {
  const byZone = zones.length > 1 && zones.length <= TRACKS_MAX;
  return [nodes.size <= TRACKS_MAX && "Nodes", byZone && "Zones", "Replicas"].filter(
    (one) => one !== false,
  );
}

/**
 * @param {Ring} ring
 * @param {string} grouping One of the {@link groupings}.
 * @returns {Tracks}
 */
export function tracksOf(ring, grouping) {
  if (grouping === "Nodes") {
    const nodes = [...ring.nodes.values()].filter(
      ({ role, partitions }) => role === "data" || partitions > 0,
    );
    return {
      list: nodes.map(({ name, zone, isDown }, index) => ({
        label: name,
        isDown,
        startsGroup: zone !== nodes[index - 1]?.zone,
      })),
      place: (copies) => copies.map(({ node }) => nodes.indexOf(node)),
    };
  }
  // A group needs as many tracks as the most copies that one partition has in it.
  const groups = grouping === "Zones" ? ring.zones : [""];
  /** @param {Copy} copy */
  const groupOf = ({ node }) => (grouping === "Zones" ? node.zone : "");
  const depths = groups.map((group) =>
    ring.slices.reduce(
      (most, { copies }) => Math.max(most, copies.filter((copy) => groupOf(copy) === group).length),
      1,
    ),
  );
  const list = groups.flatMap((group, index) =>
    Array.from({ length: depths[index] ?? 1 }, (_, lane) => {
      const label = grouping === "Zones" ? group || "no zone" : `replica ${lane + 1}`;
      return { label, group, startsGroup: lane === 0, isDown: false };
    }),
  );
  const firstTracks = new Map(
    groups.map((group) => [group, list.findIndex((track) => track.group === group)]),
  );
  return {
    list,
    place: (copies) =>
      copies
        .map(groupOf)
        .map(
          (group, index, all) =>
            (firstTracks.get(group) ?? 0) +
            all.slice(0, index).filter((one) => one === group).length,
        ),
  };
}

/**
 * Lists the replicas of a partition, and then the nodes that are about to become replicas.
 *
 * @param {PartitionRow} partition
 * @param {MoveRow | undefined} move
 * @param {Map<string, RingNode>} nodes
 * @returns {Copy[]}
 */
function copiesOf({ replicas, rebuilding }, move, nodes) {
  /**
   * @param {RingNode} node
   * @returns {Role}
   */
  function roleOf({ name, isDown, state }) {
    if (!replicas.includes(name))
      return name === move?.to && move.stage !== "waiting" ? "receiving" : "planned";
    if (isDown) return "down";
    if (state === "suspicious") return "suspected";
    if (rebuilding.includes(name)) return "receiving";
    return name === replicas[0] ? "first" : "replica";
  }
  const all = new Set([...replicas, ...(move?.to ? [move.to] : []), ...(move?.wanted ?? [])]);
  // The reports are separate requests, so a partition can name a node that the list lacks.
  return [...all]
    .flatMap((name) => nodes.get(name) ?? [])
    .map((node) => ({ node, role: roleOf(node) }));
}

/**
 * @param {PartitionRow} partition
 * @param {Copy[]} copies
 * @param {MoveRow | undefined} move
 * @returns {Health}
 */
function healthOf({ replicas, under_replicated }, copies, move) {
  if (!under_replicated) return move ? "moving" : "replicated";
  const serving = copies.filter(
    ({ role }) => role === "first" || role === "replica" || role === "suspected",
  );
  return serving.length * 2 > replicas.length ? "under-replicated" : "unavailable";
}

/**
 * @param {number} index
 * @param {number} nodes
 */
function color(index, nodes) {
  const hues = Math.min(nodes, HUES_MAX);
  const position = Math.floor((index * hues) / nodes) / Math.max(1, hues - 1);
  return `oklch(0.69 0.155 ${Math.round(HUE_FIRST + (HUE_LAST - HUE_FIRST) * position)})`;
}
