// The record viewer.

import { get } from './api.js';
import { h } from './dom.js';
import { count, plural, range, time } from './format.js';
import { showPayload } from './payload.js';
import { changed } from './route.js';
import { badge, card, incomplete, notice, step, table } from './widgets.js';

/** @typedef {import('./api.js').Payload} Payload @typedef {import('./route.js').Route} Route */

const LIMIT = 20;
const TONES = /** @type {const} */ ({ visible: 'plain', aborted: 'critical', pending: 'warning', unknown: 'warning' });
/** @type {import('./widgets.js').Column<import('./api.js').LogRecord>} */
const VISIBILITY = ['Read committed', ({ visibility }) => badge(TONES[visibility ?? 'unknown'], visibility ?? 'unknown'), 'tight'];

/** @param {Route} route */
export function hexToggle(route) {
  return step(route.query.hex ? 'Show text' : 'Show hex', changed(route, { hex: route.query.hex ? null : 1 }));
}

/**
 * @param {Route} route @param {import('./api.js').LogRecord[]} records
 * @returns {import('./widgets.js').Column<import('./api.js').LogRecord>[]}
 */
export function recordColumns(route, records) {
  /** @param {Payload | null} payload */
  const show = (payload) => showPayload(payload, Boolean(route.query.hex));
  /** @type {import('./widgets.js').Column<import('./api.js').LogRecord>} */
  const headers = ['Headers', ({ headers: shown, header_count: total }) => [
    shown.map(({ key, value }) => h('div', {}, showPayload(key, false), ': ', show(value))),
    total > shown.length && h('div', { class: 'muted' }, `${plural(total - shown.length, 'more header')}; ringfence consume --json prints all.`),
  ], 'name'];
  return [
    ['Offset', (record) => count(record.offset), 'number'],
    ['Timestamp (UTC)', (record) => time(record.timestamp_ms), 'tight'],
    ['Key', (record) => show(record.key), 'name'],
    ['Value', (record) => show(record.value), 'name'],
    ...(records.some((record) => record.headers.length > 0) ? [headers] : []),
    ...(records.some(({ visibility }) => visibility !== 'visible') ? [VISIBILITY] : []),
  ];
}

/** @param {Route} route @param {import('./api.js').Responses['records']} page */
function toolbar(route, { log_start: start, high_watermark: end, next, records }) {
  const first = records[0]?.offset ?? next;
  const following = route.query.offset === undefined && route.query.before === undefined;
  // Compaction may have removed the records at the start of the log.
  const hasOlder = first > start && (route.query.offset === undefined ? records.length === LIMIT : Number(route.query.offset) > start);
  return h('form', { class: 'toolbar' },
    h('span', {}, end > start ? `Offsets ${range(start, end)}` : `The next offset is ${count(end)}`,
      following && next >= end && badge('info', 'following the newest')),
    h('input', { name: 'offset', type: 'number', min: 0, required: '', placeholder: 'Offset', 'aria-label': 'Go to offset' }),
    h('button', {}, 'Go'),
    step('Oldest', hasOlder ? changed(route, { offset: start, before: null }) : null),
    step('Older', hasOlder ? changed(route, { offset: null, before: first }) : null),
    step('Newer', next < end ? changed(route, { offset: next, before: null }) : null),
    step('Newest', following ? null : changed(route, { offset: null, before: null })),
    hexToggle(route));
}

/** The API moves an offset into the log. @param {Route} route @param {import('./api.js').Responses['records']} page */
function outside({ query }, { log_start: start, high_watermark: end }) {
  const offset = Number(query.offset ?? query.before);
  if (offset < start) return notice('warning', `Offset ${count(offset)} was deleted`, h('p', {}, `The log now starts at ${count(start)}.`));
  return offset > end && notice('warning', `Offset ${count(offset)} is past the end`, h('p', {}, `The next offset is ${count(end)}.`));
}

/** @param {Route} route @param {import('./api.js').Query} id @param {AbortSignal} signal */
export async function recordViewer(route, id, signal) {
  const { offset = null, before = null } = route.query;
  const page = await get('records', { ...id, ...(offset === null ? { before } : { offset }), limit: LIMIT }, signal);
  return card('Records', toolbar(route, page), outside(route, page), incomplete(page.errors),
    table(page.records, (record) => record.offset, 'No records here.', recordColumns(route, page.records)));
}
