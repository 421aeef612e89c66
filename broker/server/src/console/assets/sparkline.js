// The recent course of a headline value.

import { svg } from './dom.js';

const SAMPLES = 60;
/** Samples older than this are from an earlier visit. */
const WINDOW_MS = 150_000;

/** The latest samples of each headline value. @type {Map<string, {at: number, value: number}[]>} */
const history = new Map();

/** Adds a sample, and draws the recent ones. @param {string} measure @param {number | null} value */
export function sparkline(measure, value) {
  const at = Date.now();
  const samples = (history.get(measure) ?? []).filter((sample) => at - sample.at < WINDOW_MS).slice(1 - SAMPLES);
  if (value !== null) samples.push({ at, value });
  history.set(measure, samples);
  const top = Math.max(1, ...samples.map((sample) => sample.value));
  const points = samples.map((sample, index) => `${index},${(29 - 27 * sample.value / top).toFixed(1)}`);
  // One sample is drawn as a level line.
  if (points.length === 1) points.push(points.join().replace('0,', '1,'));
  const box = `0 0 ${Math.max(1, samples.length - 1)} 30`;
  return svg('svg', { class: 'spark', viewBox: box, preserveAspectRatio: 'none', 'aria-hidden': 'true' },
    svg('polyline', { points: points.join(' ') }));
}
