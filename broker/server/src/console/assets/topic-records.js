// A topic's records across its partitions, from a time on and with a text search.

import { ApiError, get } from './api.js';
import { h } from './dom.js';
import { count, plural, range } from './format.js';
import { explainInput, hexToggle, parseNumber, parseTime, recordColumns } from './records.js';
import { changed, href } from './route.js';
import { topicHeading } from './topics.js';
import { badge, card, incomplete, step, table } from './widgets.js';

/** @typedef {import('./route.js').Route} Route @typedef {import('./api.js').Responses['topic-records']} Records */

const LIMIT = 20;
const PARTITIONS = 100;

/** Only the newest records are refreshed: a search is too costly to repeat unasked. @param {Route} route */
export function isFollowing({ query }) {
  return !query.search && !query.time && !query.cursor && query.order !== 'oldest';
}

/** @param {Route} route */
function form(route) {
  const { search = '', time = '', partition = '', order } = route.query;
  return h('form', { class: 'toolbar search' },
    h('input', { name: 'search', type: 'search', value: search, maxlength: 256, placeholder: 'Text in key, value or headers', 'aria-label': 'Search text' }),
    h('select', { name: 'order', 'aria-label': 'Order' },
      h('option', { value: 'newest' }, 'Newest first, up to'),
      h('option', { value: 'oldest', selected: order === 'oldest' ? '' : null }, 'Oldest first, from')),
    h('input', { name: 'time', value: time, placeholder: 'YYYY-MM-DD hh:mm:ss (UTC)', 'aria-label': 'Time (UTC)' }),
    h('input', { name: 'partition', type: 'number', min: 0, value: partition, placeholder: 'Partition', 'aria-label': 'Only partition' }),
    // A new search starts over.
    h('input', { name: 'cursor', type: 'hidden' }), h('input', { name: 'from_end', type: 'hidden' }),
    h('button', {}, 'Find'), hexToggle(route));
}

/** @param {Route} route @param {Records} page */
function progress(route, { next, remaining, records }) {
  const isPaused = next !== null && records.length < LIMIT;
  return h('nav', { class: 'toolbar', 'aria-label': 'Paging' },
    h('span', {}, isPaused && 'Paused at the limit of one request (32 MiB or 1 s). ',
      next === null ? 'No more records.' : `${plural(remaining, 'offset')} left.`, isFollowing(route) && badge('info', 'following the newest')),
    step('First page', route.query.cursor ? changed(route, { cursor: null }) : null),
    step(isPaused ? 'Continue' : 'Next page', next && changed(route, { cursor: next })));
}

/** A search backwards from a time does not read the whole log unless asked to. @param {Route} route */
function lateRecords(route) {
  const { time, order, from_end: fromEnd } = route.query;
  return Boolean(time) && order !== 'oldest' && !fromEnd && h('p', { class: 'empty' },
    'Records are missed if they were written 100 offsets or more after one with a later time. ',
    h('a', { href: changed(route, { from_end: 'true', cursor: null }) }, 'Search from the end'));
}

/** @param {Route} route @param {Records['partitions']} partitions */
function partitionPager(route, { from, to, total }) {
  /** @param {number} first */
  const target = (first) => changed(route, { first_partition: first, cursor: null });
  return !route.query.partition && to - from < total && h('nav', { class: 'toolbar', 'aria-label': 'Partitions' },
    h('span', {}, `Only partitions ${range(from, to)} of ${count(total)} are read.`),
    step('Previous partitions', from > 0 ? target(Math.max(0, from - PARTITIONS)) : null),
    step('Next partitions', to < total ? target(to) : null));
}

/** @param {Route} route @param {AbortSignal} signal */
async function results(route, signal) {
  const { name: topic = '', search = null, order = null, cursor = null, first_partition = null, from_end = null, time } = route.query;
  const [span, partition] = [parseTime(time), parseNumber(route.query.partition)];
  const time_ms = span && (order === 'oldest' ? span.start : span.end);
  const page = await get('topic-records', { topic, partition, search, order, cursor, first_partition, from_end, time_ms, limit: LIMIT }, signal);
  return [incomplete(page.errors), partitionPager(route, page.partitions),
    table(page.records, (record) => `${record.partition} ${record.offset}`, search ? 'No match in the records read.' : 'No records here.', [
      ['Partition', ({ partition, offset }) => h('a', { href: href('records', { topic, partition, offset }) }, partition), 'number'],
      ...recordColumns(route, page.records),
    ]),
    progress(route, page), lateRecords(route)];
}

/** @type {import('./route.js').Page} */
export async function topicRecordsPage(route, signal) {
  const body = await results(route, signal).catch((error) => {
    // A partition that does not exist is a wrong input too.
    if (route.query.partition && error?.status === 404) return explainInput(new ApiError(400, error.message));
    return explainInput(error);
  });
  return [topicHeading(route), card('Records', form(route), body)];
}
