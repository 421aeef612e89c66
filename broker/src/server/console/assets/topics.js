// The list of topics, and one topic's partitions and settings.

import { get } from './api.js';
import { h } from './dom.js';
import { bytes, count, ids, plural } from './format.js';
import { href } from './route.js';
import { badge, card, filter, heading, pager, paging, partitionLink, table, topicLink } from './widgets.js';

/** @type {import('./route.js').Page} */
export async function topicsPage(route, signal) {
  const { total, topics } = await get('topics', { filter: route.query.filter ?? null, ...paging(route) }, signal);
  const none = route.query.filter ? 'No topic matches the filter.' : 'No topics. Create one with: ringfence topics create NAME';
  return [
    heading('Topics', [], badge('plain', count(total)), filter(route, 'Filter topics')),
    h('section', { class: 'card' },
      table(topics, (topic) => topic.name, none, [
        ['Topic', (topic) => topicLink(topic.name), 'name'],
        ['State', (topic) => (topic.unhealthy > 0 ? badge('warning', `${count(topic.unhealthy)} unhealthy`) : badge('ok', 'ok'))],
        ['Partitions', (topic) => count(topic.partitions), 'number'],
        ['Replicas', (topic) => count(topic.replicas), 'number'],
        ['Records', (topic) => count(topic.records), 'number'],
        ['Size', (topic) => bytes(topic.bytes), 'number'],
      ]),
      pager(route, total)),
  ];
}

/** @param {import('./api.js').Partition} row */
function lags(row) {
  return row.last_stable_offset !== row.high_watermark;
}

/** @type {import('./widgets.js').Column<import('./api.js').Partition>} */
const LAST_STABLE = ['Last stable', (row) => lags(row) && h('a', { href: href('transactions') }, count(row.last_stable_offset)), 'number'];

/** @type {import('./route.js').Page} */
export async function topicPage(route, signal) {
  const topic = route.query.name ?? '';
  const { total, partitions, settings } = await get('topic', { name: topic, ...paging(route) }, signal);
  return [
    heading(topic, [['Topics', href('topics')]], badge('plain', plural(total, 'partition'))),
    card('Partitions',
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
        ['Size', (row) => bytes(row.bytes), 'number'],
      ]),
      pager(route, total)),
    card('Settings', table(settings, (setting) => setting.key, 'No settings to show.', [
      ['Setting', (setting) => h('code', {}, setting.key), 'tight'],
      ['Value', (setting) => h('code', {}, setting.value), 'name'],
      ['Source', (setting) => (setting.own ? badge('info', 'topic') : h('span', { class: 'muted' }, 'default'))],
    ])),
  ];
}
