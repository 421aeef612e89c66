// The timeline's offset axis. It is piecewise: every gap between significant offsets gets room, however small it is,
// and so does every empty epoch.

/** @typedef {{offset: number, left: number, right: number, empty: number[]}} Stop `empty` epochs fill left..right. */

/** Gaps grow with their logarithm, so larger still looks larger. @param {number} records */
const weight = (records) => 1 + 0.6 * Math.log10(records);
const EMPTY_WEIGHT = 0.7;

export class Axis {
  /** @param {number[]} offsets @param {import('./api.js').Epoch[]} empty @param {number} left @param {number} right */
  constructor(offsets, empty, left, right) {
    let at = 0;
    const sorted = [...new Set(offsets)].sort((a, b) => a - b);
    const stops = sorted.map((offset, index) => {
      const epochs = [...new Set(empty.filter((epoch) => epoch.start === offset).map((epoch) => epoch.epoch))];
      const start = index === 0 ? 0 : at + weight(offset - (sorted[index - 1] ?? 0));
      at = start + epochs.length * EMPTY_WEIGHT;
      return { offset, left: start, right: at, empty: epochs.sort((a, b) => a - b) };
    });
    const scale = (right - left) / Math.max(at, 4 * EMPTY_WEIGHT);
    /** @type {Stop[]} */
    this.stops = stops.map((stop) => ({ ...stop, left: left + stop.left * scale, right: left + stop.right * scale }));
  }

  /** @param {number} offset one of those given */
  stop(offset) {
    const stop = this.stops.find((candidate) => candidate.offset === offset);
    if (!stop) throw new Error(`offset ${offset} is not on the axis`);
    return stop;
  }

  /** Where a range of offsets lies. @param {number} start @param {number} end @param {number} epoch needed if it is empty */
  span(start, end, epoch = -1) {
    const first = this.stop(start);
    if (end > start) return { x: first.right, width: this.stop(end).left - first.right };
    const width = (first.right - first.left) / Math.max(1, first.empty.length);
    return { x: first.left + Math.max(0, first.empty.indexOf(epoch)) * width, width };
  }
}

/**
 * Puts labels into two rows without overlap. Earlier ones have priority; those that fit nowhere are left out.
 * @param {{text: string, x: number, width: number}[]} labels @param {number} limit the right edge
 */
export function placeLabels(labels, limit) {
  /** @type {{text: string, x: number, width: number, row: number}[]} */
  const placed = [];
  for (const { text, x: wanted, width } of labels) {
    const x = Math.min(Math.max(wanted, width / 2), limit - width / 2);
    const row = [0, 1].find((candidate) =>
      placed.every((other) => other.row !== candidate || Math.abs(other.x - x) > (other.width + width) / 2 + 6));
    if (row !== undefined) placed.push({ text, x, width, row });
  }
  return placed;
}
