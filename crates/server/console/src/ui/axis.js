/** @file The vertical axis of a chart. */

/**
 * @typedef {object} Scale
 * @property {number} least The lowest top of the axis, which keeps noise from looking dramatic.
 * @property {boolean} [isBinary] Puts the grid lines at powers of two.
 * @property {boolean} [isLogarithmic] Keeps ordinary values readable beside a spike.
 */

const LOGARITHMIC_STEPS_MAX = 5;

/**
 * Returns the values of the grid lines, and a function that gives the height of a value from 0 to 1.
 *
 * @param {number[]} values
 * @param {Scale} scale
 * @returns {{ ticks: number[], height: (value: number) => number }}
 */
export function axis(values, { least, isBinary, isLogarithmic }) {
  const most = Math.max(least, ...values);
  if (!isLogarithmic) {
    const top = axisTop(most, isBinary);
    return { ticks: [0, top / 2, top], height: (value) => value / top };
  }
  const high = Math.ceil(Math.log10(most));
  const low = Math.floor(Math.min(high - 2, ...values.filter((one) => one > 0).map(Math.log10)));
  const step = Math.ceil((high - low) / LOGARITHMIC_STEPS_MAX);
  const ticks = [];
  for (let power = low; power <= high; power += step) ticks.push(Number(`1e${power}`));
  return { ticks, height: (value) => Math.max(0, (Math.log10(value) - low) / (high - low)) };
}

/**
 * Returns the first round number from `value` on, whose half is round too.
 *
 * @param {number} value
 * @param {boolean} [isBinary]
 */
function axisTop(value, isBinary) {
  if (isBinary) return 2 ** Math.ceil(Math.log2(value));
  const magnitude = 10 ** Math.floor(Math.log10(value));
  return magnitude * ([1, 2, 3, 4, 6, 8].find((step) => step * magnitude >= value) ?? 10);
}
