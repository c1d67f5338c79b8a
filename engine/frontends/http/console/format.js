// Numbers, sizes, times and names for display.

const WHOLE = new Intl.NumberFormat("en-US", { maximumFractionDigits: 0 });
const ROUNDED = new Intl.NumberFormat("en-US", { maximumSignificantDigits: 3 });

/** It sorts `tenant-2` before `tenant-10`. */
export const compareNames = new Intl.Collator("en", { numeric: true }).compare;

/** @param {number} number */
export function formatNumber(number) {
  return (number >= 100 ? WHOLE : ROUNDED).format(number);
}

/**
 * @param {number} count
 * @param {string} noun In the singular.
 */
export function formatCount(count, noun) {
  return `${WHOLE.format(count)} ${noun}${count === 1 ? "" : "s"}`;
}

/** @param {number} bytes */
export function formatBytes(bytes) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), units.length - 1);
  return `${formatNumber(bytes / 1024 ** power)} ${units[power]}`;
}

/** @param {number} microseconds */
export function formatLatency(microseconds) {
  if (microseconds < 999.5) return `${WHOLE.format(microseconds)} µs`;
  if (microseconds < 999_500) return `${formatNumber(microseconds / 1e3)} ms`;
  return `${formatNumber(microseconds / 1e6)} s`;
}

/** @param {number} seconds */
export function formatDuration(seconds) {
  if (seconds < 120) return `${Math.floor(seconds)} s`;
  if (seconds < 7_200) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 172_800) return `${Math.floor(seconds / 3_600)} h`;
  return `${Math.floor(seconds / 86_400)} days`;
}

/** @param {number} time In milliseconds since 1970. */
export function formatClock(time) {
  return new Date(time).toTimeString().slice(0, 8);
}

/** @param {string} text */
export function capitalize(text) {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/**
 * @param {string} text
 * @param {number} lengthMax
 */
export function shorten(text, lengthMax) {
  if (text.length <= lengthMax) return text;
  return `${text.slice(0, lengthMax).replace(/[\ud800-\udbff]$/, "")}…`;
}

/**
 * Whether a name contains the text of a search, in any case.
 * @param {string} name
 * @param {string} search
 */
export function matches(name, search) {
  return name.toLowerCase().includes(search.trim().toLowerCase());
}

/** @param {unknown} error */
export function messageOf(error) {
  return error instanceof Error ? error.message : String(error);
}
