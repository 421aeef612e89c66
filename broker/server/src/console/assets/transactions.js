// The list of open transactions.

import { get } from './api.js';
import { h } from './dom.js';
import { count, duration } from './format.js';
import { badge, filter, heading, incomplete, pager, paging, partitionLink, table } from './widgets.js';

/** @typedef {import('./api.js').Transaction} Transaction */

/** @param {Transaction} transaction */
function state(transaction) {
  const overdue = (transaction.age_ms ?? 0) > transaction.timeout_ms;
  return [badge(transaction.state === 'Ongoing' ? 'info' : 'plain', transaction.state), overdue && badge('warning', 'overdue')];
}

/** @param {Transaction} transaction */
function partitions(transaction) {
  const more = transaction.partition_count - transaction.partitions.length;
  return h('ul', { class: 'chips' },
    transaction.partitions.map((id) => h('li', {}, partitionLink(id))),
    more > 0 && h('li', {}, `${count(more)} more`));
}

/** @type {import('./route.js').Page} */
export async function transactionsPage(route, signal) {
  const { total, transactions, errors } = await get('transactions', { filter: route.query.filter ?? null, ...paging(route) }, signal);
  return [
    heading('Open transactions', [], badge('plain', count(total)), filter(route, 'Filter transactions')),
    incomplete(errors),
    h('section', { class: 'card' },
      table(transactions, (row) => row.id, route.query.filter ? 'No open transaction matches the filter.' : 'No open transactions.', [
        ['Transactional id', (row) => row.id, 'name'],
        ['State', state, 'tight'],
        ['Producer id', (row) => row.producer_id, 'number'],
        ['Epoch', (row) => row.producer_epoch, 'number'],
        ['Age', (row) => duration(row.age_ms), 'number'],
        ['Timeout', (row) => duration(row.timeout_ms), 'number'],
        ['Partitions', partitions, 'name'],
      ]),
      pager(route, total)),
  ];
}
