// The topics that are copies of another cluster's.

import { get } from './api.js';
import { h } from './dom.js';
import { count, duration } from './format.js';
import { href } from './route.js';
import { badge, filter, heading, notice, pager, paging, prose, table, topicLink } from './widgets.js';

/** @typedef {import('./api.js').Copy} Copy */

/** @param {Copy} copy */
const lag = (copy) => (copy.lag === null ? 'unknown' : count(copy.lag));

/** @param {number | null} ms */
const ago = (ms) => (ms === null ? 'never' : `${duration(ms)} ago`);

/** @param {Copy} copy */
function gaps({ name, state, severity, gaps: all }) {
  return all.length > 0 && notice(severity, `${name}: ${state}`, ...all.map((gap) => prose(gap.message)));
}

/** What a copy's own page says of it. @param {Copy} copy */
export function copyNotice(copy) {
  const what = copy.state === 'drill' ? 'A copy that is writable for a drill' : 'A read-only copy';
  return notice(copy.severity, `${what}: ${copy.state}`,
    h('p', {}, `Its source is at ${copy.source}, and its lag in offsets is ${lag(copy)}. `, h('a', { href: href('mirror') }, 'All copies')),
    ...copy.gaps.map((gap) => prose(gap.message)));
}

/** @type {import('./route.js').Page} */
export async function mirrorPage(route, signal) {
  const { total, copies, gaps: others } = await get('mirror', { filter: route.query.filter ?? null, ...paging(route) }, signal);
  return [
    heading('Mirrored topics', [], badge('plain', count(total)), filter(route, 'Filter copies')),
    ...others.map((gap) => notice('warning', 'Not protected', prose(gap.message))),
    // A lost source would otherwise put a notice for each copy above the table.
    ...copies.filter((copy, place) => copy.state !== copies[place - 1]?.state).map(gaps),
    h('section', { class: 'card' },
      table(copies, (row) => row.name, route.query.filter ? 'No copy matches the filter.' : 'No topic is a copy.', [
        ['Topic', (row) => topicLink(row.name), 'name'],
        ['State', (row) => badge(row.severity, row.state), 'tight'],
        ['Lag', lag, 'number'],
        ['Partitions', (row) => count(row.partitions), 'number'],
        ['Last complete', (row) => ago(row.complete_ago_ms), 'number'],
        ['Reported', (row) => ago(row.reported_ago_ms), 'number'],
        ['Source', (row) => row.source, 'name'],
      ]),
      pager(route, total)),
    prose('A copy\'s own page names its problems. The mirror reports twice a minute, and more often about a copy that is behind. `ringfence mirror status` asks the source now.'),
  ];
}
