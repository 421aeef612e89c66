// Formats numbers and times. Unknown values become a dash.

export const UNKNOWN = '–';
const GROUPED = new Intl.NumberFormat('en-US');

/** @param {number | null} value */
export function count(value) {
  return value === null ? UNKNOWN : GROUPED.format(value);
}

/** @param {number} value @param {string} noun */
export function plural(value, noun) {
  return `${count(value)} ${noun}${value === 1 ? '' : 's'}`;
}

/** Keeps both ends of a long name, because the ids of one application differ at their ends. @param {string} name */
export function shortened(name) {
  const characters = [...name];
  return characters.length <= 120 ? name : `${characters.slice(0, 40).join('')}…${characters.slice(-80).join('')}`;
}

/** @param {number} value @param {string[]} units each a thousand times the one before */
function scaled(value, units) {
  let unit = 0;
  for (; value >= 999.5 && unit < units.length - 1; unit++) value /= 1000;
  return `${value.toFixed(unit > 0 && value < 99.95 ? 1 : 0)} ${units[unit]}`;
}

/** @param {number | null} value */
export function bytes(value) {
  return value === null ? UNKNOWN : scaled(value, ['B', 'kB', 'MB', 'GB', 'TB', 'PB']);
}

/** @param {number | null} value bytes per second */
export function rate(value) {
  return value === null ? UNKNOWN : `${bytes(value)}/s`;
}

/** @param {number | null} value microseconds */
export function latency(value) {
  return value === null ? UNKNOWN : scaled(value, ['µs', 'ms', 's']);
}

/** @param {number | null} ms */
export function duration(ms) {
  if (ms === null) return UNKNOWN;
  return ms < 120_000 ? scaled(ms, ['ms', 's']) : `${count(Math.floor(ms / 60_000))} min`;
}

/** UTC, like the brokers' logs. @param {number | null} ms since 1970 */
export function time(ms) {
  if (ms === null || ms < 0) return UNKNOWN;
  const date = new Date(ms);
  // A producer may send any timestamp.
  return Number.isNaN(date.getTime()) ? `${ms} ms` : date.toISOString().replace('T', ' ').replace('Z', '');
}

/** @param {number[]} brokers */
export function ids(brokers) {
  return brokers.join(', ') || UNKNOWN;
}

/** The offsets from `start` up to, but without, `end`. @param {number} start @param {number} end */
export function range(start, end) {
  if (end <= start) return `empty at ${count(start)}`;
  return end - start === 1 ? count(start) : `${count(start)}–${count(end - 1)}`;
}

/** Whether an epoch has no records on the disk, but may have had some that were deleted or moved to the bucket.
 * @param {{end: number}} epoch @param {{log_start: number}} log */
export function hasLeftDisk({ end }, { log_start: start }) {
  return start > 0 && end <= start;
}
