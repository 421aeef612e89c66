// The record viewer.

import { ApiError, get } from './api.js';
import { h } from './dom.js';
import { count, plural, range, time } from './format.js';
import { showPayload } from './payload.js';
import { changed } from './route.js';
import { badge, card, incomplete, notice, prose, step, table } from './widgets.js';

/** @typedef {import('./api.js').Payload} Payload @typedef {import('./route.js').Route} Route */

const LIMIT = 20;
const NO_POSITION = { offset: null, before: null, time: null };
const TONES = /** @type {const} */ ({ visible: 'plain', aborted: 'critical', pending: 'warning', unknown: 'warning' });
/** @type {import('./widgets.js').Column<import('./api.js').LogRecord>} */
const VISIBILITY = ['Read committed', ({ visibility }) => badge(TONES[visibility ?? 'unknown'], visibility ?? 'unknown'), 'tight'];
const TIME = /^(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d)(:\d\d)?(\.\d+)?)? ?(?:Z|UTC|([+-]\d\d):?(\d\d)?)?$/i;

/** The milliseconds that a time covers: a date means its whole day. @param {string | undefined} text */
export function parseTime(text) {
  if (!text) return null;
  // Fewer digits are probably seconds, or a year.
  const [, epoch] = /^(\d{11,16})(?: ms)?$/.exec(text.trim()) ?? [];
  if (epoch) return { start: Number(epoch), end: Number(epoch) + 1 };
  const [, day = '', clock, seconds, fraction, hours = '+00', minutes = '00'] = TIME.exec(text.trim()) ?? [];
  const start = Date.parse(`${day}T${clock ?? '00:00'}${seconds ?? ''}${fraction ?? ''}${hours}:${minutes}`);
  // Date.parse takes November 31 for December 1.
  if (!(start >= 0) || !time(Date.parse(day)).startsWith(day)) {
    throw new ApiError(400, `"${text}" is not a time since 1970; write it like 2026-01-31 14:05:00, with +01:00 for another zone, or in milliseconds.`);
  }
  return { start, end: start + (fraction ? 1 : seconds ? 1000 : clock ? 60_000 : 86_400_000) };
}

/** A number field also takes forms such as 1e3, and the API only digits. @param {string | undefined} text */
export function parseNumber(text) {
  if (!text || /^\d+$/.test(text)) return text || null;
  const value = Number(text);
  if (!Number.isSafeInteger(value) || value < 0) throw new ApiError(400, `"${text}" is not a whole number from 0.`);
  return value;
}

/** Shows a wrong input in place of the records, so that the form stays. @param {unknown} error */
export function explainInput(error) {
  if (error instanceof ApiError && error.status === 400) return notice('critical', error.title, prose(error.message));
  throw error;
}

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

/** A form that replaces the position. @param {'offset' | 'time'} name @param {import('./dom.js').Attributes} attributes */
function seekForm(name, attributes) {
  return h('form', { class: 'toolbar' }, h('input', { name, required: '', ...attributes }),
    Object.keys(NO_POSITION).filter((other) => other !== name).map((other) => h('input', { name: other, type: 'hidden' })),
    h('button', {}, 'Go'));
}

/** @param {Route} route @param {import('./api.js').Responses['records']} page */
function toolbar(route, { log_start: start, high_watermark: end, next, records }) {
  const { offset, before, time: since } = route.query;
  const first = records[0]?.offset ?? next;
  const following = offset === undefined && before === undefined && !since;
  // Compaction may have removed the records at the start of the log.
  const hasOlder = first > start && (offset === undefined ? Boolean(since) || records.length === LIMIT : Number(offset) > start);
  /** @param {import('./api.js').Query} position */
  const at = (position) => changed(route, { ...NO_POSITION, ...position });
  return h('nav', { class: 'toolbar', 'aria-label': 'Paging' },
    h('span', {}, end > start ? `Offsets ${range(start, end)}` : `The next offset is ${count(end)}`,
      following && next >= end && badge('info', 'following the newest')),
    step('Pause', following ? at({ before: next }) : null),
    step('Oldest', hasOlder ? at({ offset: start }) : null),
    step('Older', hasOlder ? at({ before: first }) : null),
    step('Newer', next < end ? at({ offset: next }) : null),
    step('Newest', following ? null : at({})),
    hexToggle(route));
}

/** The API moves an offset into the log. @param {Route} route @param {import('./api.js').Responses['records']} page */
function outside({ query }, { log_start: start, high_watermark: end }) {
  const offset = Number(query.offset ?? query.before);
  if (offset < start) return notice('warning', `Offset ${count(offset)} was deleted`, h('p', {}, `The log now starts at ${count(start)}.`));
  return offset > end && notice('warning', `Offset ${count(offset)} is past the end`, h('p', {}, `The next offset is ${count(end)}.`));
}

/** @param {Route} route @param {import('./api.js').Query} id @param {AbortSignal} signal */
async function results(route, id, signal) {
  const [offset, before] = [parseNumber(route.query.offset), parseNumber(route.query.before)];
  /** @type {import('./api.js').Query} */
  const position = offset === null ? { before, time_ms: parseTime(route.query.time)?.start ?? null } : { offset };
  const page = await get('records', { ...id, ...position, limit: LIMIT }, signal);
  return [toolbar(route, page), outside(route, page), incomplete(page.errors),
    table(page.records, (record) => record.offset, 'No records here.', recordColumns(route, page.records))];
}

/** @param {Route} route @param {import('./api.js').Query} id @param {AbortSignal} signal */
export async function recordViewer(route, id, signal) {
  const forms = h('div', { class: 'seek search', 'data-key': 'seek' },
    seekForm('offset', { type: 'number', min: 0, placeholder: 'Offset', 'aria-label': 'Go to offset' }),
    seekForm('time', { value: route.query.time ?? '', placeholder: 'YYYY-MM-DD hh:mm:ss (UTC)', 'aria-label': 'Go to time (UTC)' }));
  return card('Records', forms, await results(route, id, signal).catch(explainInput));
}
