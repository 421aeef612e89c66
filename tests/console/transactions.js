// Open transactions, and what they do to the pages of their topic.

import assert from 'node:assert/strict';
import kafkajs from 'kafkajs';
import { DESKTOP, PHONE } from './browser.js';
import { address, eventually, ringfence } from './cluster.js';

/** @typedef {import('./check.js').Suite} Suite */

const TOPIC = 'transfers';
const PARTITIONS = 12;
const HOSTILE = '<img src=x onerror=alert(1)>&filter=#\u202e\u001b[31m';

/**
 * Writes one record to each of the first partitions.
 * @param {number} broker @param {string} transactionalId @param {number} partitions @param {'commit' | 'abort' | 'open'} end
 */
async function transact(broker, transactionalId, partitions, end) {
  const kafka = new kafkajs.Kafka({ brokers: [address(broker, 'kafka')], logLevel: kafkajs.logLevel.NOTHING, retry: { retries: 10 } });
  const producer = kafka.producer({ transactionalId, transactionTimeout: 600_000 });
  try {
    await producer.connect();
    const transaction = await producer.transaction();
    await transaction.send({ topic: TOPIC, messages: Array.from({ length: partitions }, (_, partition) => ({ partition, value: end })) });
    if (end !== 'open') await transaction[end]();
  } finally {
    await producer.disconnect();
  }
}

/** @param {Suite} suite */
async function none({ tab, controller }) {
  await tab.visit('transactions');
  assert.match(await tab.text(), /No open transactions/);
  assert.doesNotMatch(await ringfence(controller, ['topics', 'list', '--json']), /__transaction_state/);
}

/** @param {Suite} suite */
async function list({ tab, controller }) {
  await ringfence(controller, ['topics', 'create', TOPIC, '--partitions', String(PARTITIONS)]);
  for (const end of /** @type {const} */ (['commit', 'abort', 'open'])) await transact(controller, 'payments-1', 1, end);
  await transact(controller, HOSTILE, PARTITIONS, 'open');
  await eventually(async () => {
    await tab.visit('transactions');
    assert.deepEqual((await tab.rows('')).map(([id, state, , , , timeout]) => [id, state, timeout]), [
      ['payments-1', 'Ongoing', '10 min'],
      ['<img src=x onerror=alert(1)>&filter=#\\u{202e}\\u{1b}[31m', 'Ongoing', '10 min'],
    ]);
  });
  const described = await ringfence(controller, ['transactions', 'describe', 'payments-1', '--json']);
  assert.equal((await tab.rows(''))[0]?.[2], /"producer_id":(\d+)/.exec(described)?.[1]);
  assert.match(await tab.text(), /transfers\/9\s+2 more/);
  assert.equal(await tab.page.locator('main img').count(), 0);
  await tab.screenshot('transactions');
  await tab.page.setViewportSize(PHONE);
  await tab.assertFits();
  await tab.screenshot('phone-transactions');
  await tab.page.setViewportSize(DESKTOP);
  await tab.page.getByLabel('Filter transactions').fill('pay');
  await eventually(async () => assert.equal((await tab.rows('')).length, 1));
}

/** @param {Suite} suite */
async function records({ tab }) {
  await tab.visit(`records?topic=${TOPIC}&partition=0`);
  assert.deepEqual((await tab.rows('Records')).map((row) => [row[0], ...row.slice(3)]),
    [['0', 'commit', 'visible'], ['2', 'abort', 'aborted'], ['4', 'open', 'pending'], ['5', 'open', 'pending']]);
  await tab.screenshot('records-transactions');
  const expected = await tab.rows('Records');
  await tab.visit(`topic-records?name=${TOPIC}&order=oldest`, 'paused');
  assert.deepEqual((await tab.rows('Records')).filter(([partition]) => partition === '0').map((row) => row.slice(1)), expected);
}

/** @param {Suite} suite */
async function stableOffset({ tab, controller }) {
  await tab.visit(`topic?name=${TOPIC}`);
  await eventually(async () => assert.deepEqual((await tab.rows('Partitions'))[0]?.slice(7, 9), ['4', '6']));
  assert.match(await tab.text(), /Last stable/i);
  await tab.screenshot('topic-transactions');
  for (const id of ['payments-1', HOSTILE]) await ringfence(controller, ['transactions', 'abort', id]);
  await eventually(async () => assert.doesNotMatch(await tab.text(), /Last stable/i));
}

/** @param {Suite} suite */
export async function transactions(suite) {
  for (const [name, body] of Object.entries({
    'the page creates no topic': none,
    'open ones are listed oldest first, and hostile ids stay text': list,
    'markers are hidden, and aborted and pending records are labelled': records,
    'the last stable offset is shown while it lags': stableOffset,
  })) if (!await suite.check(`transactions: ${name}`, () => body(suite))) return;
}
