/** @file A line chart of series over time. Its legend gives the values at the cursor, or the latest. */

import { h, patch, svg } from "../lib/dom.js";
import { clock } from "../lib/format.js";
import { axis } from "./axis.js";

/** @typedef {(number | null)[]} Points A `null` interrupts the line. */
/** @typedef {{ start: number, interval_ms: number, series: Record<string, Points> }} Data */
/** @typedef {{ name: string, label: string, color: string, format?: Format }} Line */
/** @typedef {(value: number) => string} Format */

/**
 * @typedef {object} Content
 * @property {string} title
 * @property {Line[]} lines A line with its own `format` has another unit, and is only in the legend.
 * @property {Format} format
 * @property {string} [whenEmpty] Explains a chart without points.
 */

/** @typedef {Content & import("./axis.js").Scale} Definition */

const HEIGHT = 148;
const [LEFT, RIGHT, TOP, BOTTOM] = [58, 4, 8, 22];
/** The legend shows no value that is older than this many points. */
const LATEST_POINTS = 3;

/**
 * Returns a grid of charts that share one cursor.
 *
 * @param {Definition[]} definitions
 * @param {AbortSignal} signal
 */
export function chartGrid(definitions, signal) {
  /** @type {Data} */
  let data;
  /** @type {number | undefined} */
  let cursor;
  const draw = () => charts.forEach((chart) => chart.show(data, cursor));
  const charts = definitions.map(
    (one) => new Chart(one, (index) => ((cursor = index), draw()), signal),
  );
  return {
    element: h(
      "div",
      { class: "charts" },
      charts.map((chart) => chart.element),
    ),
    /** @param {Data} latest */
    show: (latest) => ((data = latest), draw()),
  };
}

class Chart {
  #definition;
  #plot = svg("svg", { height: HEIGHT, "aria-hidden": "true" });
  #legend = h("ul", { class: "legend" });
  #moment = h("span", { class: "muted" });
  #width = 0;
  /** @type {Data} */
  #data = { start: 0, interval_ms: 1, series: {} };
  /** @type {number | undefined} */
  #cursor;

  /**
   * @param {Definition} definition
   * @param {(index: number | undefined) => void} onCursor Called when the user points at a time.
   * @param {AbortSignal} signal
   */
  constructor(definition, onCursor, signal) {
    this.#definition = definition;
    const scale = definition.isLogarithmic && h("small", { class: "muted" }, " · log scale");
    const caption = h("figcaption", {}, h("h3", {}, definition.title, scale), this.#moment);
    this.element = h(
      "figure",
      { class: "card chart", tabindex: 0 },
      caption,
      this.#legend,
      this.#plot,
    );
    this.#plot.onpointermove = (event) => onCursor(this.#indexAt(event.clientX));
    this.#plot.onpointerleave = this.element.onblur = () => onCursor(undefined);
    this.element.onkeydown = (event) => {
      const step = { ArrowLeft: -1, ArrowRight: 1 }[event.key];
      if (step)
        onCursor(this.#clamped((this.#cursor ?? this.#length) + step * (event.shiftKey ? 15 : 1)));
    };
    const observer = new ResizeObserver(([entry]) => {
      this.#width = entry?.contentRect.width ?? 0;
      this.show(this.#data, this.#cursor);
    });
    observer.observe(this.element);
    signal.addEventListener("abort", () => observer.disconnect());
  }

  /**
   * @param {Data} data
   * @param {number | undefined} cursor The index of the point that the user points at.
   */
  show(data, cursor) {
    [this.#data, this.#cursor] = [data, cursor];
    patch(this.#moment, cursor !== undefined && clock(data.start + cursor * data.interval_ms));
    patch(
      this.#legend,
      this.#definition.lines.map((line) => this.#legendItem(line)),
    );
    if (this.#width > 0 && this.#length > 1) patch(this.#plot, this.#drawing());
  }

  get #length() {
    return Object.values(this.#data.series)[0]?.length ?? 0;
  }

  /** @param {Line} line */
  #legendItem({ name, label, color, format }) {
    const points = this.#data.series[name] ?? [];
    const latest = points.slice(-LATEST_POINTS).findLast((point) => point !== null);
    const value = this.#cursor === undefined ? latest : points[this.#cursor];
    const text = typeof value === "number" ? (format ?? this.#definition.format)(value) : "–";
    return h("li", { class: format ? "" : `swatch ${color}` }, `${label} `, h("b", {}, text));
  }

  #drawing() {
    const { lines, format, whenEmpty } = this.#definition;
    const plotted = lines
      .filter((line) => !line.format)
      .map(({ name, color }) => ({ color, points: this.#data.series[name] ?? [] }));
    const values = plotted.flatMap(({ points }) => points.filter((point) => point !== null));
    const { ticks, height } = axis(values, this.#definition);
    /** @param {number} value */
    const y = (value) => TOP + (HEIGHT - TOP - BOTTOM) * (1 - height(value));
    const grid = ticks.map((value) => [
      svg("line", { class: "grid", x1: LEFT, x2: this.#width - RIGHT, y1: y(value), y2: y(value) }),
      svg(
        "text",
        { x: LEFT - 8, y: y(value) + 4, "text-anchor": "end" },
        value ? format(value) : "0",
      ),
    ]);
    // The first line is drawn last, so that it lies on top.
    const curves = plotted
      .toReversed()
      .map(({ color, points }) => svg("g", { class: color }, this.#curve(points, y)));
    const middle = { x: (LEFT + this.#width) / 2, y: HEIGHT * 0.3, "text-anchor": "middle" };
    const cursor = this.#cursor === undefined ? undefined : this.#x(this.#cursor);
    return [
      svg("g", {}, grid),
      svg("g", {}, this.#timeLabels()),
      svg("g", {}, curves),
      values.length === 0 && svg("text", middle, whenEmpty ?? "No samples yet"),
      cursor !== undefined &&
        svg("line", { class: "cursor", x1: cursor, x2: cursor, y1: TOP, y2: y(0) }),
    ];
  }

  /**
   * @param {Points} points
   * @param {(value: number) => number} y
   */
  #curve(points, y) {
    let [line, area, dots] = ["", "", ""];
    points.forEach((value, index) => {
      if (value === null) return;
      const x = this.#x(index).toFixed(1);
      const point = `${x} ${y(value).toFixed(1)}`;
      const [starts, ends] = [index - 1, index + 1].map((at) => typeof points[at] !== "number");
      line += `${starts ? "M" : "L"}${point}`;
      // A point without neighbours becomes a line of length zero, which its round ends make visible.
      if (starts && ends) dots += `M${point}h0`;
      area += `${starts ? `M${x} ${y(0)}` : ""}L${point}${ends ? `V${y(0)}Z` : ""}`;
    });
    return [
      svg("path", { class: "area", d: area }),
      svg("path", { class: "line", d: line }),
      svg("path", { class: "dots", d: dots }),
    ];
  }

  /** Labels whole minutes, as many as fit. */
  #timeLabels() {
    const { start, interval_ms } = this.#data;
    const span = (this.#length - 1) * interval_ms;
    const step = 60_000 * Math.ceil(((span / 60_000) * 64) / Math.max(64, this.#width - LEFT));
    const labels = [];
    for (let time = Math.ceil(start / step) * step; time <= start + span; time += step) {
      const x = this.#x((time - start) / interval_ms);
      const attributes = { x, y: HEIGHT - 4, "text-anchor": "middle" };
      if (x < this.#width - 16) labels.push(svg("text", attributes, clock(time).slice(0, 5)));
    }
    return labels;
  }

  /** @param {number} index */
  #x(index) {
    return LEFT + ((this.#width - LEFT - RIGHT) * index) / (this.#length - 1);
  }

  /** @param {number} clientX */
  #indexAt(clientX) {
    const fraction =
      (clientX - this.#plot.getBoundingClientRect().left - LEFT) / (this.#width - LEFT - RIGHT);
    return this.#clamped(Math.round(fraction * (this.#length - 1)));
  }

  /** @param {number} index */
  #clamped(index) {
    return Math.max(0, Math.min(this.#length - 1, index));
  }
}
