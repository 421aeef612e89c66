// Who causes the load: the busiest topics, clients, users and connections.

import { get } from './api.js';
import { h } from './dom.js';
import { UNKNOWN, bytes, count, plural, rate, shortened } from './format.js';
import { changed } from './route.js';
import { badge, card, heading, incomplete, step, table, tabs, topicLink } from './widgets.js';

/** @typedef {import('./api.js').TrafficRow} Row @typedef {import('./widgets.js').Column<Row>} Column */

const FEW = 10;
const MANY = 100;
/** @type {Column} */
const CLIENT = ['Client id', (row) => shortened(row.client_id || UNKNOWN), 'name'];
/** @type {Column} */
const USER = ['User', (row) => shortened(row.user ?? UNKNOWN), 'name'];

/** The total shows trouble that is over, or too rare for a rate. @param {Row} row @param {'errors' | 'throttled'} kind */
function trouble({ per_second: now, total }, kind) {
  return [total[kind] > 0 && h('span', { class: 'muted' }, `(${count(total[kind])} in all) `),
    now[kind] > 0 ? badge('warning', count(now[kind])) : '0'];
}

/** @param {string} title @param {Row[]} rows @param {Column[]} names */
function busiest(title, rows, names) {
  return card(title, table(rows, (row) => JSON.stringify([row.topic, row.client_id, row.user, row.address, row.broker]), 'None.', [
    ...names,
    ['In', (row) => rate(row.per_second.bytes_in), 'number'],
    ['Out', (row) => rate(row.per_second.bytes_out), 'number'],
    ['Requests/s', (row) => count(row.per_second.requests), 'number'],
    ['Errors/s', (row) => trouble(row, 'errors'), 'number'],
    // Topics have no quotas.
    ['Throttled/s', (row) => (row.topic ? UNKNOWN : trouble(row, 'throttled')), 'number'],
    ['Total', ({ total }) => bytes(total.bytes_in + total.bytes_out), 'number'],
  ]));
}

/** @type {import('./route.js').Page} */
export async function trafficPage(route, signal) {
  const { sort = 'bytes', limit = FEW } = route.query;
  const traffic = await get('traffic', { sort, limit }, signal);
  return [
    heading('Traffic', [], badge('plain', plural(traffic.open_connections, 'connection')),
      tabs(['bytes', 'requests', 'errors'].map((by) => [`By ${by}`, changed(route, { sort: by }), by === sort]))),
    incomplete(traffic.errors),
    h('div', { class: 'traffic' },
      busiest('Topics', traffic.topics, [['Topic', (row) => topicLink(row.topic ?? ''), 'name']]),
      busiest('Clients', traffic.clients, [CLIENT, USER]),
      busiest('Users', traffic.users, [USER]),
      busiest('Connections', traffic.connections,
        [['Address', (row) => row.address ?? UNKNOWN, 'tight'], ['Broker', (row) => row.broker ?? UNKNOWN, 'tight'], CLIENT])),
    h('div', { class: 'toolbar' }, h('span', {}, 'Rates cover the last two to four seconds, over all brokers.'),
      limit === FEW ? step(`Show ${MANY} rows`, changed(route, { limit: MANY })) : step(`Show ${FEW} rows`, changed(route, { limit: null }))),
  ];
}
