/**
 * @file Draws the ring as SVG. All tiles with the same track, role and colour form one path, so the
 * number of elements does not grow with the number of partitions.
 */

import { svg } from "../../lib/dom.js";
import { count, plural } from "../../lib/format.js";
import { Geometry, RIM } from "./geometry.js";

/** @import { Ring, Tracks } from "./model.js" */

/** The width of a character of a label, as a share of the font size. */
const CHARACTER_WIDTH = 0.58;

/**
 * Returns the parts of the picture that do not move.
 *
 * @param {Ring} ring
 * @param {Tracks} tracks
 * @param {Geometry} geometry
 * @param {string | undefined} highlighted The node whose tiles stand out.
 */
export function drawRing(ring, tracks, geometry, highlighted) {
  const beds = geometry.radii.map((radius) =>
    svg("path", { class: "bed", d: geometry.arc(0, ring.slices.length, radius) }),
  );
  return [
    svg("g", { class: "rim" }, rim(ring, geometry)),
    svg(
      "g",
      { "stroke-width": geometry.thickness },
      beds,
      tiles(ring, tracks, geometry, highlighted),
    ),
    svg("g", {}, leaders(ring, tracks, geometry)),
    svg("g", { class: "labels" }, labels(tracks, geometry)),
    svg("g", { class: "centre" }, centre(ring)),
  ];
}

/**
 * Returns a line for each running move, from the track that gives to the track that receives.
 *
 * @param {Ring} ring
 * @param {Tracks} tracks
 * @param {Geometry} geometry
 */
export function drawMoves(ring, tracks, geometry) {
  let [lines, ends] = ["", ""];
  ring.slices.forEach(({ copies, move }, partition) => {
    const target = copies.findIndex(({ role }) => role === "receiving");
    if (target < 0) return;
    const source = copies.findIndex(({ node, role }) =>
      move?.from ? node.name === move.from : role !== "receiving",
    );
    const placed = tracks.place(copies);
    const [from, to] = [source, target].map((copy) =>
      geometry.point(partition + 0.5, geometry.radii[placed[copy] ?? -1] ?? RIM),
    );
    lines += `M${from}L${to}`;
    ends += `M${to}h0`;
  });
  return (
    lines && [svg("path", { class: "flow", d: lines }), svg("path", { class: "flow-end", d: ends })]
  );
}

/**
 * Returns the verdict on the whole ring, with its tone.
 *
 * @param {Ring} ring
 * @returns {[text: string, tone: string]}
 */
export function verdict({ slices }) {
  const groups = Map.groupBy(slices, ({ health }) => health);
  for (const health of /** @type {const} */ (["unavailable", "under-replicated", "moving"])) {
    const affected = groups.get(health);
    if (affected) return [`${count(affected.length)} ${health}`, health];
  }
  return ["Fully replicated", "replicated"];
}

/**
 * @param {Ring} ring
 * @param {Geometry} geometry
 */
function rim({ slices }, geometry) {
  const groups = Map.groupBy(slices.keys(), (partition) => slices[partition]?.health);
  return [...groups].map(([health, partitions]) =>
    svg("path", { class: health, d: geometry.runs(partitions, RIM, health !== "replicated") }),
  );
}

/**
 * @param {Ring} ring
 * @param {Tracks} tracks
 * @param {Geometry} geometry
 * @param {string | undefined} highlighted
 */
function tiles({ slices }, tracks, geometry, highlighted) {
  /** @type {Map<string, { radius: number, style: string, color: string, standsOut: boolean, partitions: number[] }>} */
  const paths = new Map();
  slices.forEach(({ copies }, partition) => {
    const placed = tracks.place(copies);
    copies.forEach(({ node, role }, index) => {
      const radius = geometry.radii[placed[index] ?? -1];
      if (radius === undefined) return;
      const emphasis = node.name === highlighted ? "highlighted" : highlighted && "faded";
      const standsOut = highlighted ? node.name === highlighted : node.state !== "healthy";
      const style = `tile ${role} ${emphasis ?? ""}`;
      const key = `${radius} ${style} ${node.color}`;
      const path = paths.get(key) ?? {
        radius,
        style,
        color: node.color,
        standsOut,
        partitions: [],
      };
      paths.set(key, path);
      path.partitions.push(partition);
    });
  });
  return [...paths.values()]
    .sort((a, b) => Number(a.standsOut) - Number(b.standsOut))
    .map(({ radius, style, color, standsOut, partitions }) =>
      svg("path", {
        class: style,
        stroke: color,
        d: geometry.tiles(partitions, radius, standsOut),
      }),
    );
}

/**
 * Marks the leader of each shard, at the shard's home partition.
 *
 * @param {Ring} ring
 * @param {Tracks} tracks
 * @param {Geometry} geometry
 */
function leaders({ slices }, tracks, geometry) {
  const dots = slices.flatMap(({ copies, shards }, partition) =>
    shards.flatMap(({ leader }) => {
      const track = tracks.place(copies)[copies.findIndex(({ node }) => node.name === leader)];
      const radius = geometry.radii[track ?? -1];
      return radius === undefined ? [] : [`M${geometry.point(partition + 0.5, radius)}h0`];
    }),
  );
  const size = Math.min(dots.length > 128 ? 5 : 11, geometry.thickness);
  return [
    svg("path", { class: "leader-outline", "stroke-width": size, d: dots.join("") }),
    svg("path", { class: "leader", "stroke-width": size * 0.62, d: dots.join("") }),
  ];
}

/**
 * @param {Tracks} tracks
 * @param {Geometry} geometry
 */
function labels({ list }, { radii, thickness }) {
  const size = Math.min(15, thickness + 1);
  return list.map(({ label, isDown }, index) => {
    const radius = radii[index] ?? 0;
    const fitting = Math.floor(Geometry.labelWidth(radius) / (size * CHARACTER_WIDTH));
    // Names of nodes often differ only at their end.
    const text = label.length > fitting ? `…${label.slice(1 - fitting)}` : label;
    return svg("text", { x: -8, y: -radius, "font-size": size, class: isDown && "down" }, text);
  });
}

/** @param {Ring} ring */
function centre(ring) {
  const [text, tone] = verdict(ring);
  return [
    svg("text", { class: "figure", y: -30 }, count(ring.slices.length)),
    svg(
      "text",
      { class: "caption", y: 14 },
      `partitions × ${plural(ring.cluster.replicas, "replica")}`,
    ),
    svg("text", { class: `verdict ${tone}`, y: 50 }, text),
  ];
}
