// A share group whose member locks, accepts and releases records.

import assert from 'node:assert/strict';
import { eventually, ringfence } from './cluster.js';
import { ACCEPT, CLIENT, MEMBER, RELEASE, ShareConsumer } from './share-consumer.js';

/** @typedef {import('./check.js').Suite} Suite */

/** @param {Suite['tab']} tab @param {string[]} figures first unfinished, in flight, redelivered, reached limit, lag */
async function assertQueue(tab, figures) {
  await tab.visit('group?id=packers');
  assert.deepEqual(await tab.rows('Offsets and lag'), [['jobs/0', ...figures]]);
  assert.deepEqual(await tab.stats(), { Protocol: 'share', Members: '1', Partitions: '1', 'Total lag': figures.at(-1) });
}

/** @param {Suite['tab']} tab @param {string} lag */
async function assertListed(tab, lag) {
  await tab.visit('groups?filter=packers');
  assert.deepEqual(await tab.rows('Groups'), [['packers', 'Stable', 'share', `jobs ${lag}`, lag]]);
  await tab.visit('topic?name=jobs');
  assert.deepEqual(await tab.rows('Consumers'), [['packers', 'Stable', lag]]);
}

/** @param {Suite} suite @param {ShareConsumer} consumer */
async function joined({ tab, controller }, consumer) {
  await ringfence(controller, ['topics', 'create', 'jobs', '--replica-assignment', String(controller)]);
  await ringfence(controller, ['produce', 'jobs'], 'job\n'.repeat(10));
  await ringfence(controller, ['groups', 'config', 'packers', '--set', 'share.auto.offset.reset=earliest']);
  await consumer.join();
  await eventually(() => assertListed(tab, '–'));
  await assertQueue(tab, ['–', '0', '0', '0', '–']);
  assert.deepEqual((await tab.rows('Members')).map(([id, client, , partitions]) => [id, client, partitions]), [[MEMBER, CLIENT, '1']]);
}

/** @param {Suite} suite @param {ShareConsumer} consumer */
async function delivered({ tab }, consumer) {
  /** A further fetch finds nothing that is not locked. @param {string[]} figures */
  const fetchUntil = (figures) => eventually(async () => {
    await consumer.fetch(500);
    await assertQueue(tab, figures);
  });
  await fetchUntil(['0', '10', '0', '0', '10']);
  await consumer.fetch(0, [[0, 2, ACCEPT], [3, 4, RELEASE], [9, 9, ACCEPT]]);
  await fetchUntil(['3', '6', '2', '0', '6']);
  await tab.screenshot('group-share');
  await eventually(() => assertListed(tab, '6'));
}

/** @param {Suite} suite */
export async function shares(suite) {
  const consumer = new ShareConsumer('packers', 'jobs', suite.controller);
  if (await suite.check('shares: the lag is unknown before the first fetch', () => joined(suite, consumer))) {
    await suite.check('shares: locked, finished and redelivered records are counted', () => delivered(suite, consumer));
  }
  consumer.close();
}
