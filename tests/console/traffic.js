// The traffic page and a topic's throughput, while a client with a hostile id produces.

import assert from 'node:assert/strict';
import { eventually, ringfence, withProducer } from './cluster.js';

const CLIENT = '<img src=x onerror=alert(1)>\u202e';
const SHOWN = CLIENT.replace('\u202e', '\\u{202e}');

/** @param {import('./browser.js').Tab} tab @param {import('kafkajs').Producer} producer */
async function flood(tab, producer) {
  const send = () => producer.send({ topic: 'flood', messages: [{ value: 'x'.repeat(50_000) }] });
  await tab.visit('traffic');
  await eventually(async () => {
    await send();
    assert.match((await tab.rows('Topics'))[0]?.join() ?? '', /^flood,[\d.]+ [kM]B\/s/);
    assert.equal((await tab.rows('Clients'))[0]?.[0], SHOWN);
    assert.equal((await tab.rows('Connections'))[0]?.[2], SHOWN);
  });
  assert.match(await tab.text('[data-key="Users"]'), /ANONYMOUS/);
  assert.equal(await tab.page.locator('main img').count(), 0);
  await tab.screenshot('traffic');
  await Promise.all([tab.page.waitForResponse(/sort=requests/), tab.page.getByRole('link', { name: 'By requests' }).click()]);
  await tab.page.getByRole('link', { name: 'flood' }).click();
  await eventually(async () => {
    await send();
    assert.match(await tab.text('.stats'), /Produced\s+[\d.]+ [kM]B\/s/);
  });
}

/** @param {import('./check.js').Suite} suite */
export async function traffic({ tab, controller, check }) {
  await check('traffic: the noisy client comes first, and its id stays text', async () => {
    await ringfence(controller, ['topics', 'create', 'flood', '--partitions', '1']);
    await withProducer(controller, CLIENT, (producer) => flood(tab, producer));
  });
}
