// The topics that are copies of another cluster's.

import { get } from './api.js';
import { h } from './dom.js';
import { count, duration } from './format.js';
import { badge, filter, heading, notice, pager, paging, prose, table, topicLink } from './widgets.js';

/** @typedef {import('./api.js').Copy} Copy */

/** @param {Copy} copy */
function state(copy) {
  if (copy.stopped.length > 0) return badge('critical', 'stopped');
  if (copy.is_stale) return badge('warning', 'stale');
  return copy.is_catching_up || copy.complete_ago_ms === null ? badge('info', 'catching up') : badge('ok', 'copying');
}

/** @param {Copy} copy */
function stops(copy) {
  return copy.stopped.map(({ partitions, cause, advice }) =>
    notice('critical', `${copy.name}: ${partitions} stopped`, prose(`${cause}; ${advice}`)));
}

/** @type {import('./route.js').Page} */
export async function mirrorPage(route, signal) {
  const { total, copies } = await get('mirror', { filter: route.query.filter ?? null, ...paging(route) }, signal);
  return [
    heading('Mirrored topics', [], badge('plain', count(total)), filter(route, 'Filter copies')),
    ...copies.flatMap(stops),
    h('section', { class: 'card' },
      table(copies, (row) => row.name, route.query.filter ? 'No copy matches the filter.' : 'No topic is a copy.', [
        ['Topic', (row) => topicLink(row.name), 'name'],
        ['State', state, 'tight'],
        ['Partitions', (row) => count(row.partitions), 'number'],
        ['Last complete', (row) => row.complete_ago_ms === null ? 'never' : `${duration(row.complete_ago_ms)} ago`, 'number'],
        ['Source', (row) => row.source, 'name'],
      ]),
      pager(route, total)),
    prose('The mirror reports about twice a minute. `ringfence mirror status` asks the source for the current lag.'),
  ];
}
