// The list of topics, and one topic's throughput, consumers, partitions and settings.

import { ApiError, get } from './api.js';
import { h } from './dom.js';
import { bytes, count, ids, plural, rate } from './format.js';
import { stateBadge } from './groups.js';
import { copyNotice } from './mirror.js';
import { href } from './route.js';
import { sparkline } from './sparkline.js';
import { badge, card, empty, filter, heading, incomplete, pager, paging, partitionLink, stats, table, tabs, topicLink } from './widgets.js';

/** @param {import('./api.js').Topic} topic */
function topicState({ severity, unhealthy, offline, damaged }) {
  const kinds = Object.entries({ offline, damaged, unhealthy: unhealthy - offline - damaged }).filter(([, number]) => number > 0);
  return badge(severity, kinds.map(([kind, number]) => `${count(number)} ${kind}`).join(', ') || 'ok');
}

/** @param {import('./api.js').Responses['topics']['restorable']} restorable */
function deletedTopics({ total, names }) {
  const more = total > names.length ? ` and ${count(total - names.length)} more` : '';
  return total > 0 && card('Restorable topics', empty(
    `The bucket keeps these deleted topics until their grace period ends, unless they were purged: ${names.join(', ')}${more}. `
    + 'Bring one back with: ringfence topics restore NAME --broker-config FILE (add --as NEW-NAME once another has its name)'));
}

/** @type {import('./route.js').Page} */
export async function topicsPage(route, signal) {
  const { total, topics, restorable, errors } = await get('topics', { filter: route.query.filter ?? null, ...paging(route) }, signal);
  const none = route.query.filter ? 'No topic matches the filter.' : 'No topics. Create one with: ringfence topics create NAME';
  return [
    heading('Topics', [], badge('plain', count(total)), filter(route, 'Filter topics')),
    incomplete(errors),
    h('section', { class: 'card' },
      table(topics, (topic) => topic.name, total > 0 ? 'The list ends before this page.' : none, [
        ['Topic', (topic) => topicLink(topic.name), 'name'],
        ['State', topicState],
        ['Partitions', (topic) => count(topic.partitions), 'number'],
        ['Replicas', (topic) => count(topic.replicas), 'number'],
        ['Offsets', (topic) => (topic.records === null ? 'unknown' : count(topic.records)), 'number'],
        ['Size', (topic) => (topic.bytes === null ? 'unknown' : bytes(topic.bytes)), 'number'],
      ]),
      pager(route, total)),
    deletedTopics(restorable),
  ];
}

/** @param {import('./api.js').Partition} row */
function lags(row) {
  return row.last_stable_offset !== row.high_watermark;
}

/** @type {import('./widgets.js').Column<import('./api.js').Partition>} */
const LAST_STABLE = ['Last stable', (row) => lags(row) && h('a', { href: href('transactions') }, count(row.last_stable_offset)), 'number'];

/** @param {import('./route.js').Route} route @param {...import('./dom.js').Child} beside */
export function topicHeading({ page, query: { name = '' } }, ...beside) {
  return heading(name, [['Topics', href('topics')]], ...beside,
    tabs([['Overview', href('topic', { name }), page === 'topic'], ['Records', href('topic-records', { name }), page !== 'topic']]));
}

/** @param {string} topic @param {AbortSignal} signal */
async function throughput(topic, signal) {
  const { per_second: now, errors } = await get('throughput', { topic }, signal);
  return [incomplete(errors), stats([
    ['Produced', [rate(now.bytes_in), sparkline(`${topic} in`, now.bytes_in)]],
    ['Fetched', [rate(now.bytes_out), sparkline(`${topic} out`, now.bytes_out)]],
    ['Requests/s', [count(now.requests), sparkline(`${topic} requests`, now.requests)]],
    ['Errors/s', [count(now.errors), sparkline(`${topic} errors`, now.errors)]],
  ])];
}

/** @param {string} topic @param {AbortSignal} signal */
async function consumers(topic, signal) {
  const { total, groups, errors } = await get('groups', { topic }, signal);
  return [incomplete(errors), table(groups, (group) => group.id, 'No group is known to read this topic.', [
    ['Group', ({ id }) => h('a', { href: href('group', { id }) }, id), 'name'],
    ['State', (group) => stateBadge(group.state)],
    ['Lag', (group) => count(group.topics.find((read) => read.topic === topic)?.lag ?? null), 'number'],
  ]), total > groups.length && empty(`${count(total - groups.length)} more`)];
}

/** @param {NonNullable<import('./api.js').Responses['topic']['tier']>} tier */
function tierStats(tier) {
  /** @param {number | null} value @param {(value: number) => string} format */
  const sum = (value, format) => (value === null ? 'unknown' : `${tier.is_partial ? 'at least ' : ''}${format(value)}`);
  const failing = sum(tier.failing_partitions, count);
  return stats([
    ['Local', sum(tier.local_bytes, bytes)],
    ['In the bucket', sum(tier.remote_bytes, bytes)],
    ['Not uploaded yet', sum(tier.upload_lag_bytes, bytes)],
    ['Deleted, still in the bucket', sum(tier.pending_deletion_bytes, bytes)],
    ['Partitions with bucket errors', tier.failing_partitions
      ? h('a', { href: href('') }, badge('warning', `${failing}, see the cause`)) : failing],
  ]);
}

/** The partitions matter most just when other parts of the page cannot be loaded. @param {unknown} error */
function unavailable(error) {
  if (error instanceof ApiError) return incomplete([error.message]);
  throw error;
}

/** @type {import('./route.js').Page} */
export async function topicPage(route, signal) {
  const topic = route.query.name ?? '';
  const [{ total, partitions, settings, tier, copy, errors }, rates, groups] = await Promise.all([
    get('topic', { name: topic, ...paging(route) }, signal),
    throughput(topic, signal).catch(unavailable),
    consumers(topic, signal).catch(unavailable),
  ]);
  return [
    topicHeading(route, badge('plain', plural(total, 'partition'))),
    !!copy && copyNotice(copy),
    rates,
    !!tier && tierStats(tier),
    card('Consumers', groups),
    card('Partitions',
      incomplete(errors),
      table(partitions, (row) => row.partition, 'No partitions on this page.', [
        ['Partition', ({ partition }) => partitionLink({ topic, partition }, `Partition ${partition}`), 'tight'],
        ['State', (row) => badge(row.severity, row.state)],
        ['Leader', (row) => row.leader ?? 'none', 'number'],
        ['Epoch', (row) => row.leader_epoch, 'number'],
        ['Replicas', (row) => ids(row.replicas), 'number'],
        ['ISR', (row) => ids(row.isr), 'number'],
        ['Log start', (row) => count(row.log_start), 'number'],
        ...(partitions.some(lags) ? [LAST_STABLE] : []),
        ['High watermark', (row) => count(row.high_watermark), 'number'],
        ['Log end', (row) => count(row.log_end), 'number'],
        [tier ? 'Local size' : 'Size', (row) => bytes(row.bytes), 'number'],
      ]),
      pager(route, total)),
    card('Settings', table(settings, (setting) => setting.key, 'No settings to show.', [
      ['Setting', (setting) => h('code', {}, setting.key), 'tight'],
      ['Value', (setting) => h('code', {}, setting.value), 'name'],
      ['Source', (setting) => (setting.own ? badge('info', 'topic') : h('span', { class: 'muted' }, 'default'))],
    ])),
  ];
}
