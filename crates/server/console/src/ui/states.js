/** @file The empty, loading and error states, and the loading of a page's data with these states. */

import { h, patch } from "../lib/dom.js";
import { clock } from "../lib/format.js";
import { poll } from "../lib/poll.js";
import { button } from "./controls.js";

/** @import { Child } from "../lib/dom.js" */

/**
 * @param {string} title
 * @param {Child} advice
 * @param {Child} [action]
 */
export function emptyState(title, advice, action) {
  return h(
    "div",
    { class: "empty" },
    h("strong", {}, title),
    h("p", { class: "muted" }, advice),
    action,
  );
}

export const loadingState = () => h("p", { class: "loading", role: "status" }, "Loading…");

/**
 * @param {import("./layout.js").Tone} tone
 * @param {Child} title
 * @param {Child} [detail]
 * @param {Child} [action]
 */
export function notice(tone, title, detail, action) {
  const text = h("div", {}, h("strong", {}, title), detail && h("p", {}, detail));
  return h("div", { class: `notice ${tone}` }, text, action);
}

/** @param {unknown} error */
export const messageOf = (error) => (error instanceof Error ? error.message : String(error));

/**
 * @param {unknown} error
 * @param {() => unknown} retry
 */
export function errorState(error, retry) {
  return h(
    "div",
    { role: "alert" },
    notice("bad", messageOf(error), undefined, button("Try again", retry)),
  );
}

/**
 * Keeps `content` up to date by polling `update`. The content is hidden until the first update has
 * succeeded. After a failure it stays, dimmed and with its age, because the last known state is
 * valuable during an outage.
 *
 * @param {AbortSignal} signal
 * @param {() => Promise<number | void>} update May return the number of nodes in the cluster.
 * @param {...Child} content
 */
export function live(signal, update, ...content) {
  const status = h("div", { class: "live-status", role: "status" }, loadingState());
  const body = h("div", { class: "stack", hidden: true }, ...content);
  let updatedAt = 0;
  const refresh = poll(signal, async () => {
    try {
      const nodes = await update();
      updatedAt = Date.now();
      body.hidden = false;
      body.classList.remove("stale");
      patch(status);
      return nodes;
    } catch (error) {
      const age = updatedAt ? `This page shows the state at ${clock(updatedAt)}. ` : "";
      const advice = "The console keeps trying. If this lasts, open the console of another node.";
      body.classList.add("stale");
      patch(status, notice("bad", messageOf(error), age + advice));
    }
  });
  return { element: h("div", { class: "stack" }, status, body), refresh };
}
