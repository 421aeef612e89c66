// A tiered topic, whose bucket is a directory.

import assert from 'node:assert/strict';
import { eventually, neighbour, ringfence } from './cluster.js';

/** @typedef {import('./check.js').Suite} Suite */

const RECORDS = 100;
/** Two partitions with 100 kB of values each, and their framing. */
const WHOLE = /^2[01]\d kB$/;

/** @param {number} offset */
const value = (offset) => `parcel ${offset} `.padEnd(1000, 'x');
/** @param {string[]} settings */
const configs = (settings) => settings.flatMap((setting) => ['--config', setting]);

/** Its uploads are paused. @param {number} controller */
async function createArchive(controller) {
  await ringfence(controller, ['topics', 'create', 'archive', '--replica-assignment', `${controller},${neighbour(controller)}`,
    ...configs(['remote.storage.enable=true', 'remote.log.copy.disable=true', 'segment.bytes=16384'])]);
  const lines = Array.from({ length: RECORDS }, (_, offset) => `${value(offset)}\n`).join('');
  await Promise.all(['0', '1'].map((partition) => ringfence(controller, ['produce', 'archive', '--partition', partition], lines)));
}

/** @param {Suite} suite */
async function paused({ tab, controller }) {
  await createArchive(controller);
  await eventually(async () => {
    await tab.visit('topic?name=archive');
    const stats = await tab.stats();
    assert.match(stats.Local ?? '', WHOLE);
    assert.match(stats['Not uploaded yet'] ?? '', WHOLE);
    assert.equal(stats['In the bucket'], '0 B');
  });
}

/** @param {Suite} suite */
async function uploaded({ tab, controller }) {
  await ringfence(controller, ['topics', 'alter', 'archive', ...configs(['remote.log.copy.disable=false', 'local.retention.ms=1000'])]);
  await eventually(async () => {
    await tab.visit('topic?name=archive');
    const stats = await tab.stats();
    assert.match(stats['In the bucket'] ?? '', WHOLE);
    assert.deepEqual([stats.Local, stats['Not uploaded yet'], stats['Partitions with bucket errors']], ['0 B', '0 B', '0']);
  });
  assert.match(await tab.text('[data-key="Partitions"] thead'), /Local size/);
  assert.deepEqual((await tab.rows('Partitions')).map((row) => [row[6], row.at(-3)]), Array(2).fill(['0', String(RECORDS)]));
  await tab.screenshot('topic-tiered');
  await tab.visit('topics?filter=archive');
  const [row = []] = await tab.rows('');
  assert.deepEqual(row.slice(0, 5), ['archive', 'ok', '2', '1', String(2 * RECORDS)]);
  assert.match(row[5] ?? '', WHOLE);
}

/** @param {Suite} suite */
async function history({ tab }) {
  await tab.visit('records?topic=archive&partition=1&offset=0');
  assert.match(await tab.text(), /Offsets 0–99/);
  assert.deepEqual((await tab.rows('Records')).map((row) => [row[0], /parcel \d+/.exec(row.join())?.[0]]),
    Array.from({ length: 20 }, (_, offset) => [String(offset), `parcel ${offset}`]));
  assert.doesNotMatch(await tab.text(), /was deleted|may be incomplete/);
}

/** @param {Suite} suite */
export async function tiered(suite) {
  for (const [name, body] of Object.entries({
    'records that wait for their upload are counted': paused,
    'records that left the disks still count for their topic': uploaded,
    'records are read from the bucket': history,
  })) if (!await suite.check(`tiered: ${name}`, () => body(suite))) return;
}
