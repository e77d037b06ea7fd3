/** @file Finds the conditions that need an operator, each with its consequence and the next action. */

import { bytes, count, names, plural, sentence } from "../../lib/format.js";
import { isUnreachable, regionProblems } from "./regions.js";

/** @import { BackupStatus, ClusterReply, HistoryReply, NodeRow } from "../../api/types.js" */
/** @typedef {{ cluster: ClusterReply, members: NodeRow[], backups: BackupStatus | undefined, history: HistoryReply }} State */

/**
 * @typedef {object} Finding
 * @property {"bad" | "warning"} tone `bad` means that requests fail.
 * @property {string} title
 * @property {string} advice Commands are in backticks.
 * @property {string} [page] The page with the details.
 */

/** A disk counts as nearly full if less than this share of the store's possible size is free. */
const FREE_SHARE_MIN = 0.2;

/**
 * Returns the findings, the most severe first.
 *
 * @param {State} state
 * @param {Iterable<Finding>} ofServingNode
 */
export function findings({ cluster, members, backups, history }, ofServingNode) {
  const all = [
    ...regionProblems(cluster),
    ...outages(cluster),
    ...faultFindings(cluster),
    ...memberProblems(members, cluster),
    ...risks(cluster, history),
    ...blockedWork(cluster),
    ...outgrownNamespaces(cluster),
    ...backupProblems(backups),
    ...ofServingNode,
  ];
  return all.sort((a, b) => Number(b.tone === "bad") - Number(a.tone === "bad"));
}

/**
 * @param {ClusterReply} cluster
 * @returns {Generator<Finding>}
 */
function* blockedWork({ blocked }) {
  for (const { work, namespace, message, action } of blocked) {
    const tone = work === "election" ? "bad" : "warning";
    yield { tone, title: message, advice: action, page: namespace ? "shards" : "ring" };
  }
}

/**
 * @param {ClusterReply} cluster
 * @returns {Generator<Finding>}
 */
function* outgrownNamespaces({ shards }) {
  for (const { name, shards_max } of shards.outgrown) {
    const option = typeof shards_max === "number" ? "--shards-max N" : "--shards auto";
    yield {
      tone: "warning",
      title: `Namespace ${name} has outgrown its shards`,
      advice: `Let them split with \`ringwood namespace set ${name} ${option}\`.`,
      page: "shards",
    };
  }
  for (const [name, percent] of Object.entries(shards.split_budgets)) {
    yield {
      tone: "warning",
      title: `Namespace ${name} has used ${percent} % of its budget for splits`,
      advice: "Raise its split size, or copy its keys into a new namespace.",
      page: "shards",
    };
  }
}

/**
 * @param {ClusterReply} cluster
 * @returns {Generator<Finding>}
 */
function* outages({
  awaits,
  cluster,
  leader,
  partitions,
  partitions_stuck,
  partitions_unavailable,
  shards,
}) {
  const tone = "bad";
  const acceptLoss =
    "Start every node whose disk still exists. If that is not enough, `ringwood cluster accept-loss` continues without the lost data.";
  if (awaits) {
    yield { tone, title: "This node does not serve data yet", advice: sentence(awaits) };
  }
  if (partitions_stuck > 0) {
    const title = `${count(partitions_stuck)} of ${count(partitions)} partitions lost too many replicas`;
    yield { tone, title, advice: acceptLoss, page: "ring" };
  }
  if (partitions_unavailable > partitions_stuck) {
    const title = `${count(partitions_unavailable)} of ${count(partitions)} partitions have no quorum`;
    yield {
      tone,
      title,
      advice: "Quorum requests for their keys fail. Start the nodes that are down.",
      page: "ring",
    };
  }
  if (shards.stuck > 0) {
    yield {
      tone,
      title: `${plural(shards.stuck, "shard")} lost a majority of the voters`,
      advice: acceptLoss,
    };
  }
  if (shards.leaderless > shards.stuck) {
    const title = `No leader for ${plural(shards.leaderless - shards.stuck, "shard")}`;
    yield {
      tone,
      title,
      advice:
        "Writes to these shards fail. An election takes a few seconds. If this lasts, start the nodes that are down.",
    };
  }
  if (cluster !== null && leader === null) {
    const advice =
      "Members, partitions and namespaces cannot change until a majority of the voting nodes can reach each other.";
    yield { tone, title: "The cluster has no metadata leader", advice };
  }
}

/**
 * Returns the most serious faults of disks, clocks, certificates and links.
 *
 * @param {Pick<ClusterReply, "faults">} cluster
 * @returns {Finding[]}
 */
export function faultFindings({ faults = [] }) {
  return faults.slice(0, 5).map(({ kind, message, action }) => ({
    tone: ["disk_hung", "certificate_expired", "damage"].includes(kind) ? "bad" : "warning",
    title: message,
    advice: action,
  }));
}

/**
 * @param {NodeRow[]} allMembers
 * @param {ClusterReply} cluster
 * @returns {Generator<Finding>}
 */
function* memberProblems(allMembers, { brake, regions = [] }) {
  // An unreachable region has its own finding, with different advice.
  const cutOff = regions.filter(isUnreachable).map(({ name }) => name);
  const members = allMembers.filter(({ region }) => !cutOff.includes(region));
  const tone = "warning";
  /** @param {string[]} states */
  const inState = (...states) =>
    members.filter(({ state }) => states.includes(state)).map(({ name }) => name);
  /** @param {string[]} all */
  const subject = (all) => `${names(all)} ${all.length === 1 ? "is" : "are"}`;
  const [down, suspected] = [inState("down", "permanently_failed"), inState("suspicious")];
  if (down.length > 0) {
    const guard = brake ? ` Automatic re-replication is suspended: ${brake}.` : "";
    const advice = `A restarted node catches up by itself. Replace a lost node with \`ringwood cluster replace\`, or remove it with \`ringwood cluster remove\`.${guard}`;
    yield { tone, title: `${subject(down)} down`, advice };
  }
  if (suspected.length > 0) {
    yield {
      tone,
      title: `${subject(suspected)} not responding`,
      advice: "Check the process and the network between the nodes.",
    };
  }
  const troubled = members.filter(({ trouble }) => trouble !== null);
  for (const { name, trouble } of troubled.slice(0, 5)) {
    yield {
      tone,
      title: `${name} is reachable, but ${trouble}`,
      advice: "Run `ringwood status` on that node for details.",
    };
  }
}

/**
 * @param {ClusterReply} cluster
 * @param {HistoryReply} history
 * @returns {Generator<Finding>}
 */
function* risks(cluster, history) {
  const tone = "warning";
  if (cluster.partitions_under_replicated > 0) {
    const title = `${count(cluster.partitions_under_replicated)} of ${count(cluster.partitions)} partitions are under-replicated`;
    const cure =
      cluster.moves + cluster.rebuilding > 0
        ? "The cluster is copying them."
        : "Start the nodes that are down, or add nodes and rebalance.";
    yield {
      tone,
      title,
      advice: `They have fewer than ${cluster.replicas} reachable replicas. ${cure}`,
      page: "ring",
    };
  }
  const tight = history.nodes.flatMap(
    ({ name, latest: { disk_used_bytes: used = 0, disk_writable_bytes: free = Infinity } }) =>
      free < FREE_SHARE_MIN * (used + free) ? [`${name} (${bytes(free)} free)`] : [],
  );
  if (tight.length > 0) {
    yield {
      tone,
      title: `Disk space is low on ${names(tight)}`,
      advice: "A node with a full disk rejects puts. Add nodes or disk space, or delete data.",
    };
  }
  if (cluster.keys_disputed > 0) {
    const title = `The replicas of ${plural(cluster.keys_disputed, "key")} differ, and scrub cannot resolve that`;
    yield {
      tone,
      title,
      advice: "The logs of the nodes list these keys. Write them again or delete them.",
    };
  }
  if (cluster.upgrade_blocked_by.length > 0) {
    const title = `The features of this release are waiting for ${names(cluster.upgrade_blocked_by)}`;
    yield { tone, title, advice: "Upgrade, restart or remove these nodes." };
  }
  if (cluster.upgrade_held) {
    yield {
      tone,
      title: `Upgrades are held at peer protocol ${cluster.peer_protocol}`,
      advice: "Once you no longer need to roll back, run `ringwood cluster upgrade finish`.",
    };
  }
}

/**
 * @param {BackupStatus | undefined} status
 * @returns {Generator<Finding>}
 */
function* backupProblems(status) {
  const [tone, page] = /** @type {const} */ (["warning", "backups"]);
  if (status?.overdue) {
    yield {
      tone,
      page,
      title: "A backup is overdue",
      advice: "The schedule has completed none for two periods. Check the recent jobs.",
    };
  }
  const finished = status?.jobs.filter(({ state }) => state !== "running") ?? [];
  for (const job of finished) {
    if (job.error && job === finished.find(({ kind }) => kind === job.kind)) {
      yield { tone, page, title: `The latest ${job.kind} job failed`, advice: sentence(job.error) };
    }
  }
}
