// A topic with more partitions than a page holds: no total may stop at the page's end.

import assert from 'node:assert/strict';
import { eventually, neighbour, ringfence } from './cluster.js';

/** @typedef {import('./check.js').Suite} Suite */

/** Only the last partition is not on the controller. @param {number} controller */
async function createLedger(controller) {
  const assignment = [...Array(119).fill(controller), neighbour(controller)];
  await ringfence(controller, ['topics', 'create', 'ledger', '--replica-assignment', assignment.join(',')]);
  await Promise.all(Object.entries({ 0: 3, 100: 5, 119: 7 }).map(([partition, records]) =>
    ringfence(controller, ['produce', 'ledger', '--partition', partition], `in ${partition}\n`.repeat(records))));
}

/** @param {Suite} suite */
async function totals({ tab, controller }) {
  await createLedger(controller);
  await ringfence(controller, ['consume', 'ledger', '--group', 'audit', '--max', '1']);
  await eventually(async () => {
    await tab.visit('topics?filter=ledger');
    assert.deepEqual((await tab.rows(''))[0]?.slice(0, 5), ['ledger', 'ok', '120', '1', '15']);
  });
  await tab.visit('topic?name=ledger');
  assert.equal((await tab.rows('Partitions')).length, 100);
  await tab.page.getByRole('link', { name: 'Next' }).click();
  await tab.page.getByText('101–120 of 120').waitFor();
  assert.match(await tab.text('.heading'), /120 partitions/);
  assert.deepEqual((await tab.rows('Partitions')).map((row) => [row[0], row.at(-3)]),
    [5, ...Array(18).fill(0), 7].map((end, at) => [`Partition ${100 + at}`, String(end)]));
  await eventually(async () => assert.deepEqual(await tab.rows('Consumers'), [['audit', 'Empty', '14']]));
}

/** @param {Suite} suite */
async function lag({ tab }) {
  const lags = [];
  for (const offset of [0, 100]) {
    await tab.visit(`group?id=audit&offset=${offset}`);
    const stats = await tab.stats();
    assert.deepEqual([stats.Partitions, stats['Total lag']], ['120', '14']);
    lags.push(...(await tab.rows('Offsets and lag')).map((row) => Number(row.at(-1))));
  }
  assert.deepEqual([lags.length, lags.reduce((sum, more) => sum + more)], [120, 14]);
}

/** @param {Suite} suite */
async function filter({ tab }) {
  /** @param {string[]} values */
  const shows = (values) => eventually(async () => assert.deepEqual((await tab.rows('Records')).map((row) => row[4]).sort(), values));
  /** @param {string} partition */
  const only = async (partition) => {
    await tab.page.getByLabel('Only partition').fill(partition);
    await tab.page.keyboard.press('Enter');
  };
  await tab.visit('topic-records?name=ledger');
  await shows(Array(3).fill('in 0'));
  assert.match(await tab.text(), /Only partitions 0–99 of 120 are read/);
  await tab.page.getByRole('link', { name: 'Next partitions' }).click();
  await shows([...Array(5).fill('in 100'), ...Array(7).fill('in 119')]);
  await only('119');
  await shows(Array(7).fill('in 119'));
  assert.doesNotMatch(await tab.text(), /Only partitions/);
  await only('120');
  await tab.page.getByText('Invalid request').waitFor();
  await only('0');
  await shows(Array(3).fill('in 0'));
}

/** @param {Suite} suite */
export async function wide(suite) {
  if (!await suite.check('wide: 120 partitions are paged, and the totals cover all', () => totals(suite))) return;
  await suite.check("wide: a group's total lag is the same on each page", () => lag(suite));
  await suite.check('wide: the partition filter reaches every partition', () => filter(suite));
}
