// The record viewer.

import { get } from './api.js';
import { h } from './dom.js';
import { bytes, count, range, time } from './format.js';
import { changed } from './route.js';
import { badge, card, step, table } from './widgets.js';

/** @typedef {import('./api.js').Payload} Payload @typedef {import('./route.js').Route} Route */

const LIMIT = 20;
const PREVIEW = 120;
const TONES = /** @type {const} */ ({ visible: 'plain', aborted: 'critical', pending: 'warning' });
/** @type {import('./widgets.js').Column<import('./api.js').LogRecord>} */
const VISIBILITY = ['Read committed', ({ visibility }) => visibility && badge(TONES[visibility], visibility), 'tight'];

/** Indents JSON without parsing its numbers, which could round them. @param {string} text */
function indented(text) {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let depth = 0;
  const newline = () => `\n${'  '.repeat(Math.min(depth, 20))}`;
  return text.replace(/"(?:[^"\\]|\\.)*"|\{\}|\[\]|[{}[\],:]|\s+/g, (token) => {
    if (token === '{' || token === '[') depth++;
    if (token === '}' || token === ']') depth--;
    if (/^[{[,]$/.test(token)) return token + newline();
    if (/^[}\]]$/.test(token)) return newline() + token;
    return token === ':' ? ': ' : token.trim();
  });
}

/** @param {Payload | null} payload */
function show(payload) {
  if (payload === null || payload.bytes === 0) return h('span', { class: 'muted' }, payload ? 'empty' : 'null');
  const { data, encoding, truncated } = payload;
  const binary = encoding === 'base64' && badge('plain', 'base64');
  if (data.length <= PREVIEW && !data.includes('\n') && !truncated) return h('span', {}, h('code', {}, data), binary);
  return h('details', {},
    h('summary', {}, h('code', {}, `${data.slice(0, PREVIEW)}…`), binary, badge('plain', bytes(payload.bytes))),
    h('pre', { tabindex: 0 }, indented(data)),
    truncated && h('p', { class: 'muted' }, 'Only the beginning is shown; ringfence consume prints all of it.'));
}

/** @param {Route} route @param {import('./api.js').Responses['records']} page */
function toolbar(route, { log_start: start, high_watermark: end, next, records }) {
  const first = records[0]?.offset ?? next;
  const following = route.query.offset === undefined && route.query.before === undefined;
  // Compaction may have removed the records at the start of the log.
  const hasOlder = first > start && (route.query.offset === undefined ? records.length === LIMIT : Number(route.query.offset) > start);
  return h('form', { class: 'toolbar' },
    h('span', {}, end > start ? `Offsets ${range(start, end)}` : `The next offset is ${count(end)}`,
      following && badge('info', 'following the newest')),
    h('input', { name: 'offset', type: 'number', min: 0, required: '', placeholder: 'Offset', 'aria-label': 'Go to offset' }),
    h('button', {}, 'Go'),
    step('Oldest', hasOlder ? changed(route, { offset: start, before: null }) : null),
    step('Older', hasOlder ? changed(route, { offset: null, before: first }) : null),
    step('Newer', next < end ? changed(route, { offset: next, before: null }) : null),
    step('Newest', following ? null : changed(route, { offset: null, before: null })));
}

/** @param {Route} route @param {import('./api.js').Query} id @param {AbortSignal} signal */
export async function recordViewer(route, id, signal) {
  const { offset = null, before = null } = route.query;
  const page = await get('records', { ...id, ...(offset === null ? { before } : { offset }), limit: LIMIT }, signal);
  /** @type {import('./widgets.js').Column<import('./api.js').LogRecord>} */
  const headers = ['Headers', (record) => record.headers.map(({ key, value }) => h('div', {}, show(key), ': ', show(value))), 'name'];
  return card('Records', toolbar(route, page), table(page.records, (record) => record.offset, 'No records here.', [
    ['Offset', (record) => count(record.offset), 'number'],
    ['Timestamp (UTC)', (record) => time(record.timestamp_ms), 'tight'],
    ['Key', (record) => show(record.key), 'name'],
    ['Value', (record) => show(record.value), 'name'],
    ...(page.records.some((record) => record.headers.length > 0) ? [headers] : []),
    ...(page.records.some(({ visibility }) => visibility && visibility !== 'visible') ? [VISIBILITY] : []),
  ]));
}
