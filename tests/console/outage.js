// The topics of wide.js and tiered.js, after the only replica of one partition of each is killed. It stays down.

import assert from 'node:assert/strict';
import { control, eventually, neighbour } from './cluster.js';

/** @typedef {import('./check.js').Suite} Suite */

/** @param {Suite} suite */
async function wide({ tab, controller }) {
  await control('kill', neighbour(controller));
  await eventually(async () => {
    await tab.visit('topics?filter=ledger');
    const [row = []] = await tab.rows('');
    assert.deepEqual(row.slice(2), ['120', '1', 'unknown', 'unknown']);
    assert.notEqual(row[1], 'ok');
    await tab.visit('topic?name=ledger');
    const [first = []] = await tab.rows('Partitions');
    assert.deepEqual([first[0], ...first.slice(-3)], ['Partition 119', '–', '–', '–']);
  });
}

/** @param {Suite} suite */
function tiered({ tab }) {
  return eventually(async () => {
    await tab.visit('topic?name=archive');
    const stats = await tab.stats();
    assert.match(stats['In the bucket'] ?? '', /^at least 1[01]\d kB$/);
    assert.deepEqual([stats.Local, stats['Not uploaded yet'], stats['Partitions with bucket errors']], Array(3).fill('unknown'));
  });
}

/** @param {Suite} suite */
export async function outage(suite) {
  // The constructed checks end below a path prefix.
  await suite.tab.page.goto(`${suite.tab.origin}/`);
  await suite.check('outage: the last of 120 partitions comes first, and the totals are unknown', () => wide(suite));
  await suite.check("outage: a tiered topic's sums do not look complete", () => tiered(suite));
}
