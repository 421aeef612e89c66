// One partition: its epoch timeline, or its records.

import { get } from './api.js';
import { find, h } from './dom.js';
import { UNKNOWN, count, hasLeftDisk, ids, range, time } from './format.js';
import { recordViewer } from './records.js';
import { href } from './route.js';
import { timeline } from './timeline.js';
import { badge, card, heading, notice, table, tabs } from './widgets.js';

/** @typedef {import('./api.js').Epochs} Epochs @typedef {{topic: string, partition: string}} Id */

const VERDICTS = /** @type {const} */ ({
  no: ['ok', 'No committed records were lost'],
  possibly: ['warning', 'Committed records may have been lost'],
  yes: ['critical', 'Committed records were lost'],
});
/** The horizontal padding and border of a card. */
const INSET = 34;
const EPOCHS_LISTED = 6;

/** @param {Epochs} data @returns {readonly [import('./widgets.js').Tone, string]} */
function verdict({ verdict: { committed_lost: lost }, forgotten_epoch: forgotten }) {
  if (lost !== 'no' || forgotten === null) return VERDICTS[lost];
  return ['info', `No loss is known since epoch ${forgotten} began; earlier history is forgotten`];
}

/** @param {Id} id @param {string} page @param {...import('./dom.js').Child} beside */
function header(id, page, ...beside) {
  return heading(`Partition ${id.partition}`, [['Topics', href('topics')], [id.topic, href('topic', { name: id.topic })]],
    ...beside, tabs([['Epoch timeline', href('partition', id), page === 'partition'], ['Records', href('records', id), page === 'records']]));
}

/** @param {Epochs['events'][number]} event */
function kind(event) {
  if (event.kind === 'truncation') return badge('critical', 'truncation');
  if (event.unclean) return badge('critical', 'unclean election');
  return event.kind === 'election' ? badge('info', 'election') : badge('plain', 'ISR change');
}

/** @param {Epochs} data */
function events(data) {
  return card('Events, newest first', table([...data.events].reverse(), (event) => `${event.time_ms} ${event.text}`,
    'No running broker remembers an election, ISR change or truncation.', [
      ['Time (UTC)', (event) => time(event.time_ms), 'tight'],
      ['Kind', kind, 'tight'],
      ['Event', (event) => event.text, 'name'],
      ['Cause', (event) => event.cause ?? UNKNOWN, 'name'],
    ]));
}

/** @param {import('./api.js').Replica} replica */
function epochList({ log, error }) {
  if (!log) return error;
  const list = h('ul', { class: 'chips' },
    log.epochs.map(({ epoch, start, end }) => h('li', {}, h('b', {}, `${epoch}: `),
      start === end && hasLeftDisk({ end }, log) ? `no local records, up to ${count(end)}` : range(start, end))));
  return log.epochs.length <= EPOCHS_LISTED ? list : h('details', {}, h('summary', {}, `${count(log.epochs.length)} epochs`), list);
}

/** @param {Epochs} data */
function replicas(data) {
  return card('Replicas', table(data.replicas, (replica) => replica.broker, 'No replicas.', [
    ['Broker', (replica) => replica.broker],
    ['Role', ({ role, log }) => [h('span', { class: 'tight' }, role), log?.fenced ? badge('critical', `fenced: ${log.fenced}`) : null]],
    ['Epochs and their offsets', epochList, 'name'],
    ['Log start', ({ log }) => count(log?.log_start ?? null), 'number'],
    ['High watermark', ({ log }) => count(log?.high_watermark ?? null), 'number'],
    ['Durable end', ({ log }) => count(log?.durable_end ?? null), 'number'],
    ['Log end', ({ log }) => count(log?.log_end ?? null), 'number'],
  ]));
}

/** @param {import('./route.js').Route} route @returns {Id} */
function idOf({ query }) {
  return { topic: query.topic ?? '', partition: query.partition ?? '' };
}

/** @type {import('./route.js').Page} */
export async function partitionPage(route, signal) {
  const data = await get('epochs', idOf(route), signal);
  const [tone, title] = verdict(data);
  return [
    header(idOf(route), route.page,
      data.leader === null ? badge('critical', 'no leader') : badge('plain', `leader ${data.leader}`),
      badge('plain', `epoch ${data.leader_epoch}`),
      badge(data.isr.length < data.replicas.length ? 'warning' : 'plain', `ISR ${ids(data.isr)}`)),
    h('section', { id: 'verdict', 'aria-label': 'Verdict' }, notice(tone, title, h('p', {}, data.verdict.text))),
    card('Leader epochs by replica', timeline(data, Math.max(260, find('main').clientWidth - INSET))),
    events(data),
    replicas(data),
  ];
}

/** @type {import('./route.js').Page} */
export async function recordsPage(route, signal) {
  return [header(idOf(route), route.page), await recordViewer(route, idOf(route), signal)];
}
