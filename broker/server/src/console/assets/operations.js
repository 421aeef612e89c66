// Damaged ranges, active faults, pending deletions and reassignments.

import { get } from './api.js';
import { UNKNOWN, count, ids, range, time } from './format.js';
import { badge, card, heading, incomplete, partitionLink, table } from './widgets.js';

/** Named, so that one id is not read as a count. @param {number[]} list */
const brokers = (list) => list.map((id) => `broker ${id}`).join(', ') || UNKNOWN;

/** @type {import('./route.js').Page} */
export async function operationsPage(_route, signal) {
  const { damage, faults, scenarios, deletions, reassignments, errors } = await get('operations', {}, signal);
  const active = [...scenarios.map((row) => ({ ...row, rule: `scenario ${row.scenario} ${row.options}` })), ...faults];
  return [
    heading('Operations'),
    incomplete(errors),
    card('Damaged ranges', table(damage, (row) => `${row.broker} ${row.topic}/${row.partition} ${row.from}`, 'No known damage.', [
      ['Partition', (row) => partitionLink(row), 'name'],
      ['Broker', (row) => row.broker, 'number'],
      ['Offsets', (row) => range(row.from, row.to), 'number'],
      ['State', (row) => (row.given_up ? badge('warning', 'given up') : badge('critical', 'damaged'))],
      ['Since (UTC)', (row) => time(row.since_ms), 'tight'],
      ['Cause', (row) => row.cause, 'name'],
    ])),
    card('Active faults', table(active, (row) => `${row.broker} ${row.id} ${row.rule}`, 'No faults are injected.', [
      ['Rule', (row) => row.rule, 'name'],
      ['Broker', (row) => row.broker ?? 'all', 'number'],
      ['Id', (row) => row.id, 'number'],
      ['Fired', (row) => count(row.fired), 'number'],
    ])),
    card('Pending deletions', table(deletions, (row) => row.topic, 'No deletions are pending.', [
      ['Topic', (row) => row.topic, 'name'],
      ['Deleted (UTC)', (row) => time(row.deleted_ms), 'tight'],
      ['Partitions', (row) => count(row.partitions), 'number'],
      ['Deleting', (row) => brokers(row.deleting)],
      ['Down, so not deleting yet', (row) => brokers(row.away)],
    ])),
    card('Reassignments', table(reassignments, (row) => `${row.topic}/${row.partition}`, 'No partitions are moving.', [
      ['Partition', (row) => partitionLink(row), 'name'],
      ['Replicas', (row) => ids(row.replicas), 'number'],
      ['Adding', (row) => ids(row.adding), 'number'],
      ['Removing', (row) => ids(row.removing), 'number'],
    ])),
  ];
}
