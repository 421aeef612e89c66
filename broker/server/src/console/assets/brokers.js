// Brokers and their shards, with live throughput, sync latency, disk use and the progress of the balancer.

import { get } from './api.js';
import { h } from './dom.js';
import { bytes, count, latency, plural, rate } from './format.js';
import { href } from './route.js';
import { sparkline } from './sparkline.js';
import { badge, heading, notice, prose, stats, table } from './widgets.js';

/** @typedef {import('./api.js').Broker} Broker @typedef {import('./api.js').Shard} Shard */
/** @typedef {'produced_bytes_per_s' | 'fetched_bytes_per_s' | 'written_bytes_per_s' | 'sync_p99_us'} Measure */

/** @param {Shard[]} shards @param {Measure} measure */
function headline(shards, measure) {
  const values = shards.flatMap((shard) => shard[measure] ?? []);
  const isLatency = measure === 'sync_p99_us';
  const value = values.length === 0 ? null : values.reduce((a, b) => (isLatency ? Math.max(a, b) : a + b));
  return [isLatency ? latency(value) : rate(value), sparkline(measure, value)];
}

/** @param {import('./api.js').Balancer} balancer */
function balancing({ rebalancing, moves_running: running, moves_waiting: waiting, bytes_left: left, throttle, blocked }) {
  if (!rebalancing && running + waiting === 0 && !blocked) return null;
  return notice(blocked ? 'warning' : 'info', blocked ? 'The balancer is blocked' : 'The balancer is moving replicas',
    blocked && prose(blocked),
    h('p', {}, h('a', { href: href('operations') }, `${plural(running, 'move')} running`),
      `, ${count(waiting)} waiting, ${bytes(left)} to copy`, throttle > 0 && ` at up to ${rate(throttle)} per broker`));
}

/** @param {Broker} broker */
function storage({ disk, replicas, replica_bytes: size }) {
  const used = disk && disk.total_bytes - disk.free_bytes;
  return h('p', { class: 'storage muted' },
    replicas !== null && h('span', {}, plural(replicas, 'replica')),
    size !== null && h('span', {}, `${bytes(size)} of records`),
    disk && h('span', {}, `Disk: ${bytes(used)} of ${bytes(disk.total_bytes)} used, ${bytes(disk.free_bytes)} free`,
      h('progress', { max: disk.total_bytes, value: used, 'aria-hidden': 'true' })));
}

/** @param {string} name */
function stageTime(name) {
  return (/** @type {Shard} */ shard) => {
    const times = shard.produce_stages.find(({ stage }) => stage === name);
    return times ? `${latency(times.mean_us)} / ${latency(times.p99_us)}` : latency(null);
  };
}

/** @param {Broker[]} brokers */
function produceStages(brokers) {
  const rows = brokers.flatMap(({ id, shards }) => shards.map((shard) => ({ ...shard, broker: id })))
    .filter((row) => row.produce_stages.length > 0);
  return h('section', { class: 'card', 'data-key': 'stages' },
    h('h2', {}, 'Produce latency by stage', h('small', {}, 'mean / p99 of the last 5 to 10 s')),
    table(rows, (row) => `${row.broker} ${row.shard}`, 'No produce request was acknowledged in the last few seconds.', [
      ['Broker', (row) => row.broker],
      ['Shard', (row) => row.shard],
      ['Queue', stageTime('queue'), 'number'],
      ['Journal', stageTime('journal'), 'number'],
      ['Replication', stageTime('replication'), 'number'],
      ['Response', stageTime('response'), 'number'],
    ]));
}

/** @param {Shard} shard */
function shardName({ shard, drive, drive_free_bytes: free, owns_partitions: isOwner }) {
  if (!isOwner) return `${shard} (connections only)`;
  if (drive === null) return shard;
  return `${shard} on drive ${drive}${free === null ? '' : ` (${bytes(free)} free)`}`;
}

/** @param {Broker} broker */
function describe(broker) {
  const facts = [['native', broker.address], ['Kafka', broker.kafka_address], ['rack', broker.rack]];
  return h('section', { class: 'card', 'data-key': `broker ${broker.id}` },
    h('h2', {}, `Broker ${broker.id}`, badge(broker.severity, broker.problems.join(', ') || broker.state),
      broker.controller && badge('info', 'controller'),
      broker.mode && badge('warning', broker.mode),
      h('small', {}, facts.filter(([, value]) => value).map((fact) => fact.join(' ')).join(' · '))),
    storage(broker),
    table(broker.shards, (shard) => shard.shard, `No metrics: the broker is ${broker.state}.`, [
      ['Shard', shardName],
      ['State', (shard) => (shard.refuses_writes ? badge('critical', `refuses writes: ${shard.refuses_writes}`) : badge('ok', 'ok'))],
      ['Partitions', (shard) => count(shard.partitions), 'number'],
      ['Leading', (shard) => count(shard.leading), 'number'],
      ['Connections', (shard) => count(shard.connections), 'number'],
      ['Produced', (shard) => rate(shard.produced_bytes_per_s), 'number'],
      ['Fetched', (shard) => rate(shard.fetched_bytes_per_s), 'number'],
      ['Written', (shard) => rate(shard.written_bytes_per_s), 'number'],
      ['Sync mean', (shard) => latency(shard.sync_mean_us), 'number'],
      ['Sync p99', (shard) => latency(shard.sync_p99_us), 'number'],
      ['Busy %', (shard) => count(shard.busy_percent), 'number'],
      ['Hops %', (shard) => count(shard.hop_percent), 'number'],
    ]));
}

/** @type {import('./route.js').Page} */
export async function brokersPage(_route, signal) {
  const { brokers, balancer } = await get('brokers', {}, signal);
  const shards = brokers.flatMap((broker) => broker.shards);
  return [
    heading('Brokers'),
    balancer && balancing(balancer),
    stats([
      ['Produced', headline(shards, 'produced_bytes_per_s')],
      ['Fetched', headline(shards, 'fetched_bytes_per_s')],
      ['Written to disk', headline(shards, 'written_bytes_per_s')],
      ['Sync p99, slowest shard', headline(shards, 'sync_p99_us')],
    ]),
    brokers.map(describe),
    produceStages(brokers),
  ];
}
