// Brokers and their shards, with live throughput and sync latency.

import { get } from './api.js';
import { h, svg } from './dom.js';
import { count, latency, rate } from './format.js';
import { badge, heading, stats, table } from './widgets.js';

/** @typedef {import('./api.js').Broker} Broker @typedef {import('./api.js').Shard} Shard */
/** @typedef {'produced_bytes_per_s' | 'fetched_bytes_per_s' | 'written_bytes_per_s' | 'sync_p99_us'} Measure */

const TONES = /** @type {const} */ ({ up: 'ok', unresponsive: 'warning', down: 'critical' });
const SAMPLES = 60;
/** Samples older than this are from an earlier visit. */
const WINDOW_MS = 150_000;

/** The latest samples of each headline value. @type {Map<Measure, {at: number, value: number}[]>} */
const history = new Map();

/** Adds a sample, and draws the recent ones. @param {Measure} measure @param {number | null} value */
function sparkline(measure, value) {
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

/** @param {Shard[]} shards @param {Measure} measure */
function headline(shards, measure) {
  const values = shards.flatMap((shard) => shard[measure] ?? []);
  const isLatency = measure === 'sync_p99_us';
  const value = values.length === 0 ? null : values.reduce((a, b) => (isLatency ? Math.max(a, b) : a + b));
  return [isLatency ? latency(value) : rate(value), sparkline(measure, value)];
}

/** @param {Broker} broker */
function describe(broker) {
  const facts = [['native', broker.address], ['Kafka', broker.kafka_address], ['rack', broker.rack]];
  return h('section', { class: 'card', 'data-key': `broker ${broker.id}` },
    h('h2', {}, `Broker ${broker.id}`, badge(TONES[broker.state], broker.state), broker.controller && badge('info', 'controller'),
      h('small', {}, facts.filter(([, value]) => value).map((fact) => fact.join(' ')).join(' · '))),
    table(broker.shards, (shard) => shard.shard, `No metrics: the broker is ${broker.state}.`, [
      ['Shard', (shard) => shard.shard],
      ['State', (shard) => (shard.refuses_writes ? badge('critical', `refuses writes: ${shard.refuses_writes}`) : badge('ok', 'ok'))],
      ['Partitions', (shard) => count(shard.partitions), 'number'],
      ['Leading', (shard) => count(shard.leading), 'number'],
      ['Connections', (shard) => count(shard.connections), 'number'],
      ['Produced', (shard) => rate(shard.produced_bytes_per_s), 'number'],
      ['Fetched', (shard) => rate(shard.fetched_bytes_per_s), 'number'],
      ['Written', (shard) => rate(shard.written_bytes_per_s), 'number'],
      ['Sync mean', (shard) => latency(shard.sync_mean_us), 'number'],
      ['Sync p99', (shard) => latency(shard.sync_p99_us), 'number'],
    ]));
}

/** @type {import('./route.js').Page} */
export async function brokersPage(_route, signal) {
  const { brokers } = await get('brokers', {}, signal);
  const shards = brokers.flatMap((broker) => broker.shards);
  return [
    heading('Brokers'),
    stats([
      ['Produced', headline(shards, 'produced_bytes_per_s')],
      ['Fetched', headline(shards, 'fetched_bytes_per_s')],
      ['Written to disk', headline(shards, 'written_bytes_per_s')],
      ['Sync p99, slowest shard', headline(shards, 'sync_p99_us')],
    ]),
    brokers.map(describe),
  ];
}
