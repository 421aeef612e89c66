// Copies of a further broker's topics. The console must say of them what `ringfence mirror status` says.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { address, eventually, ringfence, setting } from './cluster.js';
import { asAdmin, securedAddress, secret } from './secured.js';

/** @typedef {import('./check.js').Suite} Suite */

const SOURCE = () => ['--source-config', secret('admin.properties')];

/** @param {number} broker */
async function status(broker) {
  // It fails while anything is not protected.
  const printed = await ringfence(broker, ['mirror', 'status', '--json', ...SOURCE()]).catch((error) => error.stdout);
  return /** @type {{copies: {topic: string, state: string, lag: number}[]}} */ (JSON.parse(printed)).copies;
}

/** @param {Suite} suite @param {string[][]} expected topic, state and lag, in the console's order */
async function agree({ tab, controller }, expected) {
  await eventually(async () => {
    await tab.visit('mirror');
    assert.deepEqual((await tab.rows('')).map((row) => row.slice(0, 3)), expected);
  });
  const said = (await status(controller)).map((copy) => [copy.topic, copy.state, String(copy.lag ?? 'unknown')]);
  assert.deepEqual(said, [...expected].sort());
}

/** @param {Suite} suite */
async function troubled(suite) {
  const { tab, controller } = suite;
  await ringfence(controller, ['mirror', 'drill', 'start', '--topics', 'site-b']);
  await asAdmin(['produce', 'site-b'], 'x\n'.repeat(7));
  await asAdmin(['topics', 'delete', 'site-c', '--yes']);
  await agree(suite, [['site-c', 'stopped', 'unknown'], ['site-b', 'drill', '7'], ['site-a', 'complete', '0']]);
  await tab.screenshot('mirror-copies');
  await tab.visit('topic?name=site-c');
  assert.match(await tab.text('main .notice.critical'), /A read-only copy: stopped[^]*the source no longer has the topic/);
  await tab.screenshot('topic-copy');
  await eventually(async () => {
    await tab.visit('');
    assert.equal((await tab.text()).match(/the source no longer has the topic/g)?.length, 1);
  });
}

/** @param {Suite} suite */
export async function mirror(suite) {
  const { check, controller } = suite;
  const topics = ['site-a', 'site-b', 'site-c'];
  for (const topic of topics) await asAdmin(['topics', 'create', topic]);
  const copier = spawn(`${setting('PROGRAMS')}/ringfence`, ['mirror', 'run', '--topics', 'site-.*', '--source', securedAddress(3), ...SOURCE(),
    '--bootstrap', address(controller, 'native')], { stdio: 'ignore' });
  try {
    await check('mirror: complete copies are shown as `status` shows them', () => agree(suite, topics.map((topic) => [topic, 'complete', '0'])));
    await check('mirror: a stopped copy comes first, is marked on its page, and is one problem', () => troubled(suite));
  } finally {
    copier.kill();
    await once(copier, 'exit');
    for (const topic of topics) await ringfence(controller, ['topics', 'delete', topic, '--yes']);
  }
}
