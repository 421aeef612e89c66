// The proof: a leader with an unreplicated tail is killed and returns, and the console explains its truncation.

import assert from 'node:assert/strict';
import { DESKTOP, PHONE } from './browser.js';
import { api, control, eventually, ringfence } from './cluster.js';

/** @typedef {import('./check.js').Suite & {victim: number, followers: number[]}} Scene */

const PARTITION = { topic: 'payments', partition: '0' };
const ROUTE = `partition?${new URLSearchParams(PARTITION)}`;
const [COMMITTED, TAIL, LATER] = [5000, 20, 1200];

/** @param {number} broker @param {number} records @param {'1' | 'all'} acks */
function produce(broker, records, acks) {
  return ringfence(broker, ['produce', PARTITION.topic, '--acks', acks], `acks=${acks}\n`.repeat(records));
}

/** @param {Scene} scene */
async function killLeaderWithTail({ tab, victim, followers }) {
  await ringfence(victim, ['topics', 'create', PARTITION.topic, '--replica-assignment', [victim, ...followers].join(':')]);
  await ringfence(victim, ['topics', 'create', 'drafts']);
  await produce(victim, COMMITTED, 'all');
  // Otherwise the tail would be pushed into the frozen followers' sockets, and survive there.
  await ringfence(victim, ['fault', 'scenario', 'partition-network', '--broker', String(victim)]);
  await Promise.all(followers.map((broker) => control('pause', broker)));
  try {
    await produce(victim, TAIL, '1');
    await control('kill', victim);
  } finally {
    await Promise.all(followers.map((broker) => control('resume', broker)));
  }
  await tab.visit('');
  await tab.page.getByText(`Broker ${victim} is down`, { exact: true }).waitFor();
  await tab.page.locator('.notice', { hasText: 'under-replicated' }).getByRole('link', { name: 'payments/0' }).waitFor();
  await tab.screenshot('health-broker-down');
}

/** @param {Scene} scene */
async function writeToNewLeader({ tab, controller, victim }) {
  await produce(controller, LATER, 'all');
  await tab.page.locator('#problems').getByRole('link', { name: 'payments/0' }).first().click();
  await tab.page.locator('#timeline [data-epoch="2"]').nth(1).waitFor();
  assert.equal(await tab.page.locator(`.lane[data-key="${victim}"] .absent`).count(), 1);
  assert.equal(await tab.page.locator(`.lane[data-key="${victim}"] .truncated`).count(), 0);
  await tab.screenshot('timeline-broker-down');
}

/** @param {Scene} scene */
async function showDeletion({ tab, controller, victim }) {
  await ringfence(controller, ['topics', 'delete', 'drafts']);
  await eventually(async () => {
    await tab.visit('operations');
    const [row] = await tab.rows('Pending deletions');
    assert.deepEqual([row?.[0], row?.at(-1)], ['drafts', `broker ${victim}`]);
  });
  await tab.screenshot('operations-broker-down');
}

/** @param {Scene} scene */
async function returnAndTruncate({ tab, controller, victim }) {
  await tab.visit(ROUTE);
  await control('resume', victim);
  // No reload: the open page must find out by itself.
  const truncated = tab.page.locator(`.lane[data-key="${victim}"] .truncated`);
  await truncated.waitFor();
  await eventually(() => ringfence(controller, ['fault', 'clear']));
  const [from, to] = [Number(await truncated.getAttribute('data-from')), Number(await truncated.getAttribute('data-to'))];
  assert.equal(from, COMMITTED + TAIL);
  assert.equal(to, COMMITTED);
  await eventually(async () => {
    const { isr, replicas } = await api(controller, 'epochs', PARTITION);
    assert.equal(isr.length, 3);
    const epochs = [{ epoch: 1, start: 0, end: to }, { epoch: 2, start: to, end: to + LATER }];
    for (const { log } of replicas) assert.deepEqual([log?.epochs, log?.high_watermark], [epochs, to + LATER]);
  });
  await tab.visit(ROUTE);
  assert.equal(await tab.page.locator('#timeline [data-epoch="2"]').count(), 3);
  assert.match(await truncated.textContent() ?? '', new RegExp(`${from - to} records of epoch 1 truncated, never committed`));
  assert.match(await tab.text('#verdict'), /No committed records were lost/);
  const kinds = (await tab.rows('Events, newest first')).map((row) => row[1]);
  for (const kind of ['election', 'truncation', 'ISR change']) assert.ok(kinds.includes(kind), `${kind} in ${kinds}`);
}

/** @param {Scene} scene */
async function compareWithCommand({ tab, controller }) {
  const args = ['epochs', PARTITION.topic, '--partition', PARTITION.partition];
  /** @type {import('./assets/api.js').Epochs} */
  const { verdict, events } = JSON.parse(await ringfence(controller, [...args, '--json']));
  const printed = (await ringfence(controller, args)).replace(/\s+/g, ' ');
  assert.equal(await tab.text('#verdict p'), verdict.text);
  assert.ok(printed.includes(verdict.text), printed);
  assert.deepEqual((await tab.rows('Events, newest first')).map((row) => row[2]), events.map(({ text }) => text).reverse());
}

/** @param {Scene} scene */
async function otherLooks({ tab, victim }) {
  await tab.screenshot('timeline');
  await tab.page.emulateMedia({ colorScheme: 'dark' });
  await tab.page.waitForSelector('html[data-theme="dark"]');
  await tab.screenshot('timeline-dark');
  await tab.page.emulateMedia({ colorScheme: 'light' });
  await tab.page.setViewportSize(PHONE);
  await tab.visit(ROUTE);
  await tab.assertFits();
  assert.match(await tab.page.locator(`.lane[data-key="${victim}"] .truncated text`).textContent() ?? '', /truncated/);
  await tab.screenshot('timeline-phone');
  await tab.page.setViewportSize(DESKTOP);
}

/** @param {import('./check.js').Suite} suite */
export async function failover(suite) {
  const victim = suite.controller === 1 ? 2 : 1;
  const scene = { ...suite, victim, followers: [1, 2, 3].filter((broker) => broker !== victim) };
  /** @type {[string, (scene: Scene) => Promise<void>][]} */
  const steps = [
    ['health names the killed leader and its partition', killLeaderWithTail],
    ['the timeline shows the new epoch while the old leader is down', writeToNewLeader],
    ['a deletion waits for the broker that is down', showDeletion],
    ['the timeline shows the truncation when the old leader returns', returnAndTruncate],
    ['ringfence epochs agrees', compareWithCommand],
    ['the timeline fits a phone', otherLooks],
  ];
  // Each step builds on the one before.
  for (const [name, step] of steps) {
    if (!await suite.check(`failover: ${name}`, () => step(scene))) return;
  }
}
