/**
 * @file The geometry of the ring picture. The origin is the centre, and partitions run clockwise from
 * the top. A gap before the first partition holds the labels of the tracks.
 */

/** Half the width of the picture. */
export const EXTENT = 360;
/** The radius of the rim, which shows the health of each partition. */
export const RIM = 346;
export const [OUTER, INNER] = [333, 150];
const GAP = 0.44;
const SWEEP = 2 * Math.PI - GAP;
/** Few tracks do not fill the whole band, because very thick tiles look crude. */
const PITCH_MAX = 50;
/** With more partitions, the gaps between the tiles would be wider than the tiles. */
const TILED_MAX = 256;
const VISIBLE_WIDTH = 2;

export class Geometry {
  #partitions;

  /**
   * @param {number} partitions
   * @param {{ startsGroup: boolean }[]} tracks
   */
  constructor(partitions, tracks) {
    this.#partitions = partitions;
    const breaks = tracks.slice(1).filter(({ startsGroup }) => startsGroup).length;
    const groupGap = tracks.length > 8 ? 3 : 7;
    const pitch = Math.min(PITCH_MAX, (OUTER - INNER - breaks * groupGap) / tracks.length);
    /** The radial size of a tile. */
    this.thickness = pitch - Math.min(4, pitch / 6);
    let edge = OUTER + groupGap;
    /** The radius of the middle of each track. */
    this.radii = tracks.map(({ startsGroup }) => {
      edge -= pitch + (startsGroup ? groupGap : 0);
      return edge + pitch - this.thickness / 2;
    });
    this.innerEdge = edge;
  }

  /**
   * Returns the coordinates of a position on the ring. Partition `p` spans the positions `p` to `p + 1`.
   *
   * @param {number} position
   * @param {number} radius
   */
  point(position, radius) {
    const angle = (SWEEP * position) / this.#partitions;
    return `${(radius * Math.sin(angle)).toFixed(2)} ${(-radius * Math.cos(angle)).toFixed(2)}`;
  }

  /**
   * Returns the path whose stroke covers the tiles of some partitions.
   *
   * @param {number[]} partitions In ascending order.
   * @param {number} radius
   * @param {boolean} standsOut Widens tiles that would be too thin to see.
   */
  tiles(partitions, radius, standsOut) {
    if (this.#partitions > TILED_MAX) return this.runs(partitions, radius, standsOut);
    const inset = this.#positions(0.55, radius);
    return partitions
      .map((partition) => this.arc(partition + inset, partition + 1 - inset, radius))
      .join("");
  }

  /**
   * Like {@link tiles}, without gaps between neighbours.
   *
   * @param {number[]} partitions
   * @param {number} radius
   * @param {boolean} standsOut
   */
  runs(partitions, radius, standsOut) {
    const extra = standsOut ? Math.max(0, this.#positions(VISIBLE_WIDTH, radius) - 1) / 2 : 0;
    let [path, first] = ["", 0];
    partitions.forEach((partition, index) => {
      if (partitions[index - 1] !== partition - 1) first = partition;
      if (partitions[index + 1] !== partition + 1)
        path += this.arc(first - extra, partition + 1 + extra, radius);
    });
    return path;
  }

  /**
   * Converts a length along a track to a number of partitions.
   *
   * @param {number} length
   * @param {number} radius
   */
  #positions(length, radius) {
    return (length / radius) * (this.#partitions / SWEEP);
  }

  /**
   * @param {number} from
   * @param {number} to
   * @param {number} radius
   */
  arc(from, to, radius) {
    const angle = (SWEEP * (to - from)) / this.#partitions;
    const [start, end] = [this.point(from, radius), this.point(to, radius)];
    // A very short arc looks straight, and browsers draw a line much faster.
    if (angle < 0.03) return `M${start}L${end}`;
    return `M${start}A${radius} ${radius} 0 ${Number(angle > Math.PI)} 1 ${end}`;
  }

  /**
   * Returns the outline of a partition's slice through all tracks.
   *
   * @param {number} partition
   */
  slice(partition) {
    const [inner, outer] = [this.innerEdge - 2, RIM + 7];
    const corners = `L${this.point(partition + 1, inner)}L${this.point(partition, inner)}`;
    return `${this.arc(partition, partition + 1, outer)}${corners}Z`;
  }

  /**
   * Returns the partition at a point, or `undefined` outside the ring.
   *
   * @param {number} x
   * @param {number} y
   */
  partitionAt(x, y) {
    const [radius, angle] = [Math.hypot(x, y), (Math.atan2(x, -y) + 2 * Math.PI) % (2 * Math.PI)];
    if (radius < this.innerEdge || radius > EXTENT || angle >= SWEEP) return undefined;
    return Math.floor((angle / SWEEP) * this.#partitions);
  }

  /**
   * Returns the width of the gap, which a label may fill.
   *
   * @param {number} radius
   */
  static labelWidth(radius) {
    return radius * Math.sin(GAP) - 10;
  }
}
