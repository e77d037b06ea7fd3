/** @file Formats numbers, sizes and times for display. */

const WHOLE = new Intl.NumberFormat("en");
const SHORT = new Intl.NumberFormat("en", { maximumSignificantDigits: 3 });
const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const CLOCK = new Intl.DateTimeFormat("en-GB", { timeStyle: "medium" });
const DATE = new Intl.DateTimeFormat("en-GB", { dateStyle: "medium", timeStyle: "medium" });
const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];

/** @param {number} value */
export const count = (value) => WHOLE.format(value);

/**
 * Formats a number with three digits, as in `12.3K`.
 *
 * @param {number} value
 */
export const compact = (value) => COMPACT.format(value);

/** @param {number} fraction */
export const percent = (fraction) => `${SHORT.format(fraction * 100)}%`;

/** @param {number} unixMillis */
export const clock = (unixMillis) => CLOCK.format(unixMillis);

/** @param {number} unixMillis */
export const date = (unixMillis) => (unixMillis < 8.64e15 ? DATE.format(unixMillis) : "far ahead");

/**
 * Formats a number and its noun, as in `3 nodes`.
 *
 * @param {number} value
 * @param {string} noun
 */
export const plural = (value, noun) => `${count(value)} ${noun}${value === 1 ? "" : "s"}`;

/** @param {number} value */
export function bytes(value) {
  let unit = 0;
  for (; value >= 1000 && unit < BYTE_UNITS.length - 1; unit++) value /= 1024;
  return `${SHORT.format(value)} ${BYTE_UNITS[unit]}`;
}

/**
 * Formats a duration in its largest unit that keeps it precise.
 *
 * @param {number} seconds
 */
export function duration(seconds) {
  if (seconds === 0) return "0 s";
  if (seconds < 0.001) return `${SHORT.format(seconds * 1e6)} µs`;
  if (seconds < 1) return `${SHORT.format(seconds * 1e3)} ms`;
  if (seconds < 120) return `${SHORT.format(seconds)} s`;
  if (seconds < 2 * 3600) return `${Math.round(seconds / 60)} min`;
  if (seconds < 2 * 86400) return `${Math.round(seconds / 3600)} h`;
  return plural(Math.round(seconds / 86400), "day");
}

/**
 * Lists the first few names, and counts the others.
 *
 * @param {string[]} all
 */
export function names(all) {
  return all.length > 6
    ? `${all.slice(0, 5).join(", ")} and ${all.length - 5} more`
    : all.join(", ");
}

/**
 * Turns a name of the API into words, as in `Permanently failed`.
 *
 * @param {string} name
 */
export const words = (name) => capitalized(name.replaceAll("_", " "));

/**
 * Turns a message of the server into a sentence.
 *
 * @param {string} text
 */
export const sentence = (text) => capitalized(text) + (text.endsWith(".") ? "" : ".");

/** Orders names so that `n2` comes before `n10`. */
export const compareNames = new Intl.Collator("en", { numeric: true }).compare;

/** @param {string} text */
const capitalized = (text) => text.charAt(0).toUpperCase() + text.slice(1);
