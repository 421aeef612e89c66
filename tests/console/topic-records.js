// A topic's records across partitions: order, seeking, searching and hex.

import assert from 'node:assert/strict';
import kafkajs from 'kafkajs';
import { eventually, ringfence, withProducer } from './cluster.js';

/** @typedef {import('./browser.js').Tab} Tab */

const START = Date.now() - 3_600_000;
const ROUTE = 'topic-records?name=parcels';

/** @param {number} id */
const value = (id) => `{"parcel":${id},"city":"${id % 25 ? 'Oslo' : 'Zürich'}"}`;
/** @param {number} first @param {number} step */
const twenty = (first, step) => Array.from({ length: 20 }, (_, at) => first + at * step);

/** @param {Tab} tab @param {number[]} ids */
function shows(tab, ids) {
  return eventually(async () => assert.deepEqual((await tab.rows('Records')).map((row) => row[4]), ids.map(value)));
}

/** @param {Tab} tab @param {string} label @param {string} text */
async function enter({ page }, label, text) {
  await page.getByLabel(label).fill(text);
  await page.keyboard.press('Enter');
}

/** @param {Tab} tab @param {number} broker */
async function merged(tab, broker) {
  await ringfence(broker, ['topics', 'create', 'parcels', '--partitions', '3']);
  const messages = Array.from({ length: 60 }, (_, id) => ({
    partition: id % 3, timestamp: String(START + 1000 * id), key: Buffer.from([0, 0, 0, id]), value: value(id),
    headers: id === 42 ? { trace: 'lost&found' } : {},
  }));
  await withProducer(broker, 'depot', (producer) => producer.send({ topic: 'parcels', messages, compression: kafkajs.CompressionTypes.GZIP }));
  await tab.visit('topic?name=parcels');
  await tab.page.getByRole('link', { name: 'Records' }).click();
  await shows(tab, twenty(59, -1));
  await tab.screenshot('topic-records');
  await tab.page.getByRole('link', { name: 'Next page' }).click();
  await shows(tab, twenty(39, -1));
}

/** @param {Tab} tab */
async function seek(tab) {
  await enter(tab, 'Time (UTC)', 'noon');
  await tab.page.getByText('"noon" is not a time').waitFor();
  await enter(tab, 'Time (UTC)', new Date(START + 31_000).toISOString());
  await shows(tab, twenty(31, -1));
  await tab.page.getByRole('link', { name: 'Search from the end' }).click();
  await tab.page.getByText('Records are missed').waitFor({ state: 'detached' });
  await shows(tab, twenty(31, -1));
  await tab.page.getByLabel('Order').selectOption('oldest');
  await tab.page.getByRole('button', { name: 'Find' }).click();
  await shows(tab, twenty(31, 1));
}

/** @param {Tab} tab */
async function timeFormats(tab) {
  /** @param {number} id */
  const iso = (id) => new Date(START + 1000 * id).toISOString();
  await tab.visit(ROUTE);
  await enter(tab, 'Time (UTC)', '2026-11-31');
  await tab.page.getByText('"2026-11-31" is not a time').waitFor();
  for (const [id, text] of Object.entries({
    25: String(START + 25_000),
    26: iso(26 + 3600).replace('Z', '+01:00'),
    27: `${iso(27).slice(0, 19).replace('T', ' ')} UTC`,
  })) {
    await enter(tab, 'Time (UTC)', text);
    await shows(tab, twenty(Number(id), -1));
  }
}

/** @param {Tab} tab */
async function onePartition(tab) {
  await tab.visit(ROUTE);
  await enter(tab, 'Only partition', '1');
  await shows(tab, twenty(58, -3));
  await tab.visit('records?topic=parcels&partition=1');
  await enter(tab, 'Go to time', String(START + 55_000));
  await eventually(async () => assert.deepEqual((await tab.rows('Records')).map((row) => row[3]), [55, 58].map(value)));
}

/** @param {Tab} tab */
async function search(tab) {
  await tab.visit(ROUTE);
  await enter(tab, 'Search text', 'ZÜRICH');
  await shows(tab, [50, 25, 0]);
  await enter(tab, 'Search text', 't&f');
  await shows(tab, [42]);
  await tab.until('paused');
}

/** @param {Tab} tab */
async function hex(tab) {
  await tab.visit(`${ROUTE}&search=:25,`, 'paused');
  assert.equal((await tab.rows('Records'))[0]?.[3], '00 00 00 19hex');
  await tab.page.getByRole('link', { name: 'Show hex' }).click();
  await tab.page.locator('summary').click();
  assert.match(await tab.text('pre'), /^0000 {2}7b 22 70 .*\n0010 .* 5a c3 bc .*"Z\.\.rich"\}$/);
  await tab.screenshot('topic-records-hex');
}

/** @param {Tab} tab */
async function wide(tab) {
  await tab.visit('topic-records?name=wide');
  await tab.page.getByRole('link', { name: 'Next partitions' }).click();
  await tab.page.getByText('partitions 100–129 of 130').waitFor();
}

/** @param {import('./check.js').Suite} suite */
export async function topicRecords({ tab, controller, check }) {
  if (!await check('topic records: partitions are merged by time', () => merged(tab, controller))) return;
  await check('topic records: a time is found in both directions', () => seek(tab));
  await check('topic records: a time takes several forms, and finds its own record', () => timeFormats(tab));
  await check('topic records: one partition is read, also from a time', () => onePartition(tab));
  await check('topic records: values and headers are searched', () => search(tab));
  await check('topic records: bytes are shown in hex', () => hex(tab));
  await check('topic records: a wide topic is read in parts', () => wide(tab));
}
