/** @file The progress of partition moves, as the ring page and the rebalance page show it. */

import { h } from "../../lib/dom.js";
import { bytes, count, duration, words } from "../../lib/format.js";
import { meter, muted, table } from "../../ui/layout.js";

/**
 * @param {import("../../api/types.js").MovesReply} state
 * @param {number} rowsMax
 */
export function movesProgress({ moves, progress }, rowsMax) {
  const running = moves.filter(({ stage }) => stage !== "waiting");
  const summary = `${count(running.length)} running, ${count(moves.length - running.length)} waiting`;
  const rows = table(
    "Running moves",
    [
      { title: "Partition", cell: ({ partition }) => String(partition) },
      { title: "From", cell: ({ from }) => from ?? muted("–") },
      { title: "To", cell: ({ to }) => to ?? muted("–") },
      { title: "Stage", cell: ({ stage }) => words(stage) },
    ],
    running.slice(0, rowsMax),
  );
  return [h("p", {}, summary), progress && streamed(progress), running.length > 0 && rows];
}

/** @param {import("../../api/types.js").Progress} progress */
function streamed({
  bytes_copied: copied,
  bytes_left: left,
  bytes_per_second: rate,
  seconds_left: seconds,
}) {
  const text = `${bytes(copied)} copied at ${bytes(rate)}/s${seconds ? `, about ${duration(seconds)} left` : ""}`;
  return typeof left !== "number"
    ? h("p", { class: "muted" }, text)
    : meter(copied / (copied + left), text);
}
