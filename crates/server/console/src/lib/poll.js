/** @file Repeats a task while the tab is visible, so that a hidden console costs the cluster nothing. */

const INTERVAL_MS = 2000;
/** A report on the cluster asks every node, so a large cluster is polled less often. */
const INTERVAL_PER_NODE_MS = 30;

/**
 * Runs `task` at once, and again some time after each run has ended. Runs never overlap. Returns a
 * function that starts the next run without delay.
 *
 * @param {AbortSignal} signal Ends the polling.
 * @param {() => Promise<number | void>} task May return the number of nodes in the cluster. It
 *   must not reject.
 */
export function poll(signal, task) {
  let timer = 0;
  let isRunning = false;
  let isDue = false;
  let interval = INTERVAL_MS;

  async function run() {
    clearTimeout(timer);
    isDue = true;
    if (isRunning || signal.aborted || document.hidden) return;
    [isRunning, isDue] = [true, false];
    const nodes = await task();
    if (nodes) interval = Math.max(INTERVAL_MS, nodes * INTERVAL_PER_NODE_MS);
    isRunning = false;
    timer = setTimeout(run, isDue ? 0 : interval);
  }

  document.addEventListener("visibilitychange", run, { signal });
  run();
  return () => void run();
}
