/**
 * @file The interactive ring picture. The pointer or the arrow keys choose a partition.
 *
 * The cursor and the animated moves are in a second layer, so they do not make the browser paint
 * thousands of tiles again.
 */

import { updateAddress } from "../../lib/address.js";
import { h, patch, svg } from "../../lib/dom.js";
import { drawMoves, drawRing, verdict } from "./drawing.js";
import { EXTENT, Geometry } from "./geometry.js";
import { tracksOf } from "./model.js";

const VIEW_BOX = `${-EXTENT} ${-EXTENT} ${2 * EXTENT} ${2 * EXTENT}`;

/** @type {Record<string, number>} */
const STEPS = {
  ArrowRight: 1,
  ArrowUp: 1,
  ArrowLeft: -1,
  ArrowDown: -1,
  PageUp: 16,
  PageDown: -16,
};

export class Picture {
  #base = svg("svg", { viewBox: VIEW_BOX, "aria-hidden": "true" });
  #moves = svg("g");
  #outline = svg("path", { class: "outline" });
  #geometry = new Geometry(1, []);
  /** @type {import("./model.js").Ring | undefined} */
  #ring;
  /** @type {number | undefined} */
  #hovered;
  #selected;
  #onCursor;

  /**
   * @param {number | undefined} selected
   * @param {() => void} onCursor Called when {@link cursor} has changed.
   */
  constructor(selected, onCursor) {
    this.#selected = selected;
    this.#onCursor = onCursor;
    const overlay = svg(
      "svg",
      { class: "overlay", viewBox: VIEW_BOX, "aria-hidden": "true" },
      this.#moves,
      this.#outline,
    );
    this.element = h(
      "div",
      { class: "ring", role: "slider", tabindex: 0, "aria-valuemin": 0 },
      this.#base,
      overlay,
    );
    this.element.onpointermove = (event) => this.#hover(this.#partitionAt(event));
    this.element.onpointerleave = () => this.#hover(undefined);
    this.element.onclick = (event) => this.#select(this.#partitionAt(event));
    this.element.onkeydown = (event) => this.#press(event);
  }

  /** The partition under the pointer, or else the selected one. */
  get cursor() {
    return this.#hovered ?? this.#selected;
  }

  /**
   * @param {import("./model.js").Ring} ring
   * @param {string} grouping
   * @param {string | undefined} highlighted
   */
  show(ring, grouping, highlighted) {
    const tracks = tracksOf(ring, grouping);
    this.#ring = ring;
    this.#geometry = new Geometry(ring.slices.length, tracks.list);
    if (!ring.slices[this.#selected ?? -1]) this.#selected = undefined;
    patch(this.#base, drawRing(ring, tracks, this.#geometry, highlighted));
    patch(this.#moves, drawMoves(ring, tracks, this.#geometry));
    this.element.ariaLabel = `Partitions of the ring: ${verdict(ring)[0]}`;
    this.element.ariaValueMax = String(ring.slices.length - 1);
    this.#drawCursor();
  }

  /** @param {KeyboardEvent} event */
  #press(event) {
    const [step, length] = [STEPS[event.key], this.#ring?.slices.length ?? 1];
    if (event.altKey || event.metaKey) return;
    if (step !== undefined) {
      const from = this.#selected ?? (step > 0 ? -step : 0);
      this.#select((((from + step) % length) + length) % length);
    } else if (event.key === "Home") this.#select(0);
    else if (event.key === "End") this.#select(length - 1);
    else if (event.key === "Escape") this.#select(undefined);
    else return;
    event.preventDefault();
  }

  /** @param {number | undefined} partition */
  #select(partition) {
    [this.#selected, this.#hovered] = [partition, undefined];
    updateAddress({ partition });
    this.#drawCursor();
    this.#onCursor();
  }

  /** @param {number | undefined} partition */
  #hover(partition) {
    if (partition === this.#hovered) return;
    this.#hovered = partition;
    this.#drawCursor();
    this.#onCursor();
  }

  #drawCursor() {
    const { cursor } = this;
    const slice = this.#ring?.slices[cursor ?? -1];
    const nodes = slice?.copies.map(({ node }) => node.name).join(", ");
    this.#outline.setAttribute("d", cursor === undefined ? "" : this.#geometry.slice(cursor));
    this.element.ariaValueNow = String(cursor ?? 0);
    this.element.ariaValueText = slice
      ? `Partition ${cursor}, ${slice.health}, on ${nodes}`
      : "None selected";
  }

  /** @param {MouseEvent} event */
  #partitionAt({ clientX, clientY }) {
    const { left, top, width } = this.element.getBoundingClientRect();
    const scale = (2 * EXTENT) / width;
    return this.#geometry.partitionAt(
      (clientX - left) * scale - EXTENT,
      (clientY - top) * scale - EXTENT,
    );
  }
}
