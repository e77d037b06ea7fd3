/** @file Follows the history of the cluster or of one node, and fetches only the new points. */

import { get } from "../../api/client.js";

/** @import { HistoryReply } from "../../api/types.js" */

const SECONDS_MAX = 600;
/** The latest points are fetched again, because a slow node may have been missing from them. */
const OVERLAP_SECONDS = 4;

export class HistoryFeed {
  #signal;
  /** @type {HistoryReply | undefined} */
  #history;
  #updatedAt = 0;

  /**
   * @param {string | undefined} node
   * @param {AbortSignal} signal
   */
  constructor(node, signal) {
    this.node = node;
    this.#signal = signal;
  }

  async update() {
    const startedAt = Date.now();
    const missed = Math.ceil(Math.abs(startedAt - this.#updatedAt) / 1000);
    const query = { node: this.node, seconds: Math.min(SECONDS_MAX, missed + OVERLAP_SECONDS) };
    const recent = await get("v1/cluster/history", { query, signal: this.#signal });
    this.#history = this.#history ? extended(this.#history, recent) : recent;
    this.#updatedAt = startedAt;
    return this.#history;
  }
}

/**
 * Returns the end of a history. If the nodes have only just started, the result begins with their first
 * sample, and covers at least a minute.
 *
 * @param {HistoryReply} history
 * @param {number} minutes
 * @returns {HistoryReply}
 */
export function lastMinutes(history, minutes) {
  const [length, perMinute] = [lengthOf(history), 60_000 / history.interval_ms];
  const firstSample = history.series.disk_used_bytes?.findIndex((point) => point !== null) ?? 0;
  const dropped = Math.max(
    0,
    length - minutes * perMinute,
    Math.min(firstSample, length - perMinute),
  );
  const series = Object.entries(history.series).map(([name, points]) => [
    name,
    points.slice(dropped),
  ]);
  return {
    ...history,
    start: history.start + dropped * history.interval_ms,
    series: Object.fromEntries(series),
  };
}

/**
 * Returns a history of the same length as `earlier` that ends with `recent`.
 *
 * @param {HistoryReply} earlier
 * @param {HistoryReply} recent
 * @returns {HistoryReply}
 */
function extended(earlier, recent) {
  const length = lengthOf(earlier);
  const kept = length - lengthOf(recent);
  const start = recent.start - kept * recent.interval_ms;
  const shift = (start - earlier.start) / recent.interval_ms;
  const series = Object.entries(recent.series).map(([name, points]) => [
    name,
    Array.from(
      { length },
      (_, index) => points[index - kept] ?? earlier.series[name]?.[index + shift] ?? null,
    ),
  ]);
  return { ...recent, start, series: Object.fromEntries(series) };
}

/** @param {HistoryReply} history */
const lengthOf = (history) => Object.values(history.series)[0]?.length ?? 0;
