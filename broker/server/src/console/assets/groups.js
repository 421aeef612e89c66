// The list of consumer groups, and one group's lag and members.

import { get } from './api.js';
import { h } from './dom.js';
import { UNKNOWN, count } from './format.js';
import { href } from './route.js';
import { badge, card, filter, heading, incomplete, pager, paging, partitionLink, stats, table, topicLink } from './widgets.js';

const TOPICS_SHOWN = 5;

/** @param {string} state */
export function stateBadge(state) {
  return badge(state === 'Stable' ? 'ok' : state === 'Empty' ? 'plain' : 'warning', state);
}

/** @param {import('./api.js').Group} group */
function topics(group) {
  const more = group.topics.length - TOPICS_SHOWN;
  return h('ul', { class: 'chips' },
    group.topics.slice(0, TOPICS_SHOWN).map(({ topic, lag }) => h('li', {}, topicLink(topic), ` ${count(lag)}`)),
    more > 0 && h('li', {}, `${count(more)} more`));
}

/** @type {import('./route.js').Page} */
export async function groupsPage(route, signal) {
  const { total, groups, errors } = await get('groups', { filter: route.query.filter ?? null, ...paging(route) }, signal);
  const isPartial = errors.length > 0;
  const none = isPartial ? 'None among the groups that could be listed.' : route.query.filter ? 'No group matches the filter.' : 'No consumer groups.';
  return [
    heading('Consumer groups', [], badge('plain', `${isPartial ? 'at least ' : ''}${count(total)}`), filter(route, 'Filter groups')),
    incomplete(errors),
    h('section', { class: 'card', 'data-key': 'Groups' },
      table(groups, (group) => group.id, none, [
        ['Group', ({ id }) => h('a', { href: href('group', { id }) }, id), 'name'],
        ['State', (group) => stateBadge(group.state)],
        ['Protocol', (group) => group.type],
        ['Lag by topic', topics, 'name'],
        ['Lag', (group) => count(group.lag), 'number'],
      ]),
      pager(route, total)),
  ];
}

/** @param {(import('./api.js').PartitionId & import('./api.js').Queue)[]} partitions */
function queues(partitions) {
  return table(partitions, (row) => `${row.topic}/${row.partition}`, 'No partitions.', [
    ['Partition', (row) => partitionLink(row), 'name'],
    ['First unfinished', (row) => count(row.offset), 'number'],
    ['In flight', (row) => count(row.in_flight), 'number'],
    ['Redelivered', (row) => count(row.redelivered), 'number'],
    ['Reached limit', (row) => count(row.reached_delivery_limit), 'number'],
    ['Lag', (row) => count(row.lag), 'number'],
  ]);
}

/** @type {import('./route.js').Page} */
export async function groupPage(route, signal) {
  const id = route.query.id ?? '';
  const { state, protocol, members, partitions, total, lag } = await get('group', { id, ...paging(route) }, signal);
  const max = Math.max(1, ...partitions.map((row) => row.lag ?? 0));
  return [
    heading(id, [['Consumer groups', href('groups')]], stateBadge(state)),
    stats([['Protocol', protocol || UNKNOWN], ['Members', count(members.length)], ['Partitions', count(total)], ['Total lag', count(lag)]]),
    card('Offsets and lag',
      protocol === 'share' ? queues(partitions) : table(partitions, (row) => `${row.topic}/${row.partition}`, 'No committed offsets.', [
        ['Partition', (row) => partitionLink(row), 'name'],
        ['Member', (row) => row.member ?? UNKNOWN, 'name'],
        ['Committed', (row) => (row.committed === null ? 'none' : count(row.committed)), 'number'],
        ['End', (row) => count(row.end), 'number'],
        ['Lag', (row) => [count(row.lag), h('progress', { max, value: row.lag ?? 0, 'aria-hidden': 'true' })], 'number'],
      ]),
      pager(route, total)),
    card('Members', table(members, (member) => member.id, 'No members.', [
      ['Member', (member) => member.id, 'name'],
      ['Client', (member) => member.client, 'name'],
      ['Host', (member) => member.host],
      ['Partitions', (member) => count(member.partitions), 'number'],
    ])),
  ];
}
