// A batch that none of three replicas can read.

import assert from 'node:assert/strict';
import { eventually, ringfence } from './cluster.js';

/** @typedef {import('./check.js').Suite} Suite */

const ROUTE = 'records?topic=scans&partition=0';
const VALUES = ['a', 'b', 'hit', 'c', 'd', 'e', 'f', 'g', 'h'];
const ROWS = VALUES.map((value, offset) => [String(offset), value]);

/** @param {Suite['tab']} tab */
async function shown(tab) {
  await tab.visit(ROUTE);
  return (await tab.rows('Records')).map((row) => [row[0], row[3]]);
}

/** @param {Suite['tab']} tab @param {string} state */
function listedAs(tab, state) {
  return eventually(async () => {
    await tab.visit('topics?filter=scans');
    assert.deepEqual((await tab.rows(''))[0]?.slice(0, 5), ['scans', state, '1', '3', '9']);
  });
}

/** @param {Suite} suite */
async function damaged({ tab, controller }) {
  /** @param {string[]} values */
  const produce = (values) => ringfence(controller, ['produce', 'scans'], `${values.join('\n')}\n`);
  await ringfence(controller, ['topics', 'create', 'scans', '--partitions', '1', '--replication-factor', '3']);
  await produce(VALUES.slice(0, 2));
  // A follower that is still behind would have the wrong batch hit.
  await eventually(async () => {
    await tab.visit('partition?topic=scans&partition=0');
    assert.deepEqual((await tab.rows('Replicas')).map((row) => row.at(-1)), ['2', '2', '2']);
  });
  await ringfence(controller, ['fault', 'scenario', 'corrupt-record', '--topic', 'scans']);
  await produce(VALUES.slice(2, 3));
  await ringfence(controller, ['fault', 'wait', 'corrupt-record', '--fired', '3']);
  await produce(VALUES.slice(3));
  await eventually(async () => {
    assert.deepEqual(await shown(tab), ROWS.filter(([, value]) => value !== 'hit'));
    assert.match(await tab.text(), /Offsets 0–8\s*following the newest.*may be incomplete\s+offsets 2 to 2 are damaged/s);
  });
  await tab.screenshot('records-damaged');
  await listedAs(tab, '1 damaged');
}

/** @param {Suite} suite */
async function healed({ tab, controller }) {
  await ringfence(controller, ['fault', 'clear']);
  await eventually(async () => {
    assert.deepEqual(await shown(tab), ROWS);
    assert.doesNotMatch(await tab.text(), /may be incomplete/);
  });
  await listedAs(tab, 'ok');
}

/** @param {Suite} suite */
export async function damage(suite) {
  await suite.check('damage: the newest records are shown, and the gap is named', () => damaged(suite));
  await suite.check('damage: the record returns when it can be read again', () => healed(suite));
}
