// Every page, against a healthy cluster.

import assert from 'node:assert/strict';
import { DESKTOP, PHONE } from './browser.js';
import { api, eventually, ringfence } from './cluster.js';

/** @typedef {import('./check.js').Suite} Suite */

const MARKUP = '<img src=x onerror=alert(1)><script>alert(2)</script>';
const GROUP = `${MARKUP}&id=#/?%+\u202e`;
const LONG_NAME = 'long'.repeat(60);
const ORDERS = 300;

/** @param {number} id */
const order = (id) => `customer-${id % 7}|{"order":${id},"status":"paid","total":${(id * 7.31).toFixed(2)},"currency":"EUR"}\n`;

/** @param {Suite} suite */
async function populate({ tab, controller }) {
  /** @param {string[]} args @param {string | Buffer} [input] */
  const cli = (args, input) => ringfence(controller, args, input);
  const topics = Object.entries({ orders: 3, hostile: 1, scratch: 1, [LONG_NAME]: 1 });
  await Promise.all(topics.map(([name, partitions]) => cli(['topics', 'create', name, '--partitions', String(partitions)])));
  await cli(['topics', 'create', 'wide', '--replica-assignment', Array(130).fill(controller).join(','), '--config', 'retention.ms=3600000']);
  await cli(['produce', 'orders', '--partition', '0', '--key-separator', '|'], Array.from({ length: ORDERS }, (_, id) => order(id)).join(''));
  const text = `${MARKUP}|${MARKUP}\nbidi|a\u202eb\u001b[31m\nlarge|${'x'.repeat(40_000)}\njson|{"id":12345678901234567890,"pad":"${'y'.repeat(150)}"}\nbinary|`;
  await cli(['produce', 'hostile', '--key-separator', '|'], Buffer.concat([Buffer.from(text), Buffer.from([0xff, 0xfe, 0x0a])]));
  await cli(['consume', 'orders', '--group', 'billing', '--max', '100']);
  await cli(['consume', 'hostile', '--group', GROUP, '--max', '1']);
  await eventually(async () => {
    // The broker shares one recent view of the cluster between requests.
    assert.equal((await api(controller, 'groups')).groups.filter(({ lag }) => lag).length, 2);
    assert.equal((await api(controller, 'topics', { filter: 'hostile' })).topics[0]?.records, 5);
    await tab.visit('');
    assert.match(await tab.text(), /No problems/);
  });
  assert.match(await tab.text(), new RegExp(`Live brokers\\s+3\\s.*Controller\\s+Broker ${controller}`, 's'));
  await tab.screenshot('health');
}

/** @param {Suite} suite */
async function brokers({ tab, controller }) {
  await eventually(async () => {
    await ringfence(controller, ['produce', 'scratch'], `${'z'.repeat(999)}\n`.repeat(200));
    await tab.visit('brokers');
    assert.match(await tab.text('.stats'), /Produced\s+[1-9][\d.]* [kM]?B\/s.*slowest shard\s+[\d.]+ [µm]?s/s);
    assert.match(await tab.text('[data-key="stages"]'), /(\s+[\d.]+ [µm]?s \/ [\d.]+ [µm]?s){4}/);
  });
  for (const id of [1, 2, 3]) assert.equal((await tab.rows(`broker ${id}`)).length, 1);
  assert.match(await tab.text(`[data-key="broker ${controller}"] h2`), /controller/);
  assert.match(await tab.text(`[data-key="broker ${controller}"] .storage`), /\d+ replicas\s.* [kM]B of records\s+Disk: .*B used, .*B free/s);
  await tab.screenshot('brokers');
}

/** @param {Suite} suite */
async function drained({ tab, controller }) {
  const broker = String(controller % 3 + 1);
  const label = tab.page.locator(`[data-key="broker ${broker}"]`).getByText('drained');
  await tab.visit('brokers');
  await ringfence(controller, ['cluster', 'drain', broker, '--force']);
  await label.waitFor();
  await ringfence(controller, ['cluster', 'drain', broker, '--cancel']);
  await label.waitFor({ state: 'detached' });
}

/** @param {Suite} suite */
async function topics({ tab }) {
  const { page } = tab;
  await tab.visit('topics');
  await tab.screenshot('topics');
  assert.match(await tab.text('thead'), /Replicas\s+Offsets\s+Size/i);
  await page.getByLabel('Filter topics').pressSequentially('wid');
  await eventually(async () => assert.deepEqual((await tab.rows('')).map((row) => row.slice(0, 3)), [['wide', 'ok', '130']]));
  assert.equal(await page.evaluate(() => document.activeElement?.getAttribute('name')), 'filter');
  await page.getByRole('link', { name: 'wide' }).click();
  await page.getByText('1–100 of 130').waitFor();
  await page.getByRole('link', { name: 'Next' }).click();
  await page.getByText('101–130 of 130').waitFor();
  assert.equal((await tab.rows('Partitions'))[0]?.[0], 'Partition 100');
  assert.deepEqual((await tab.rows('Settings')).find(([key]) => key === 'retention.ms'), ['retention.ms', '3600000', 'topic']);
  await tab.visit('topic?name=orders');
  assert.deepEqual(await tab.rows('Consumers'), [['billing', 'Empty', String(ORDERS - 100)]]);
  await tab.screenshot('topic');
}

/** @param {Suite} suite */
async function records({ tab }) {
  /** @param {number} first */
  const shows = (first) => eventually(async () => {
    const rows = await tab.rows('Records');
    assert.deepEqual([rows.length, rows[0]?.[0], `${rows[0]?.[2]}|${rows[0]?.[3]}\n`], [20, String(first), order(first)]);
  });
  await tab.visit('partition?topic=orders&partition=0');
  await tab.page.getByRole('link', { name: 'Records' }).click();
  await shows(ORDERS - 20);
  await tab.screenshot('records');
  await tab.page.getByRole('link', { name: 'Older' }).click();
  await shows(ORDERS - 40);
  await tab.page.getByLabel('Go to offset').fill('7');
  await tab.page.keyboard.press('Enter');
  await shows(7);
  await tab.page.getByRole('link', { name: 'Newer' }).click();
  await shows(27);
}

/** @param {Suite} suite */
async function hostileRecords({ tab }) {
  await tab.visit('records?topic=hostile&partition=0');
  const [markup, bidi, large, , binary] = await tab.rows('Records');
  assert.deepEqual(markup?.slice(2), [MARKUP, MARKUP]);
  assert.equal(bidi?.[3], 'a\\u{202e}b\\u{1b}[31m');
  assert.match(large?.[3] ?? '', /x…40\.0 kB$/);
  assert.equal(binary?.[3], 'ff fehex');
  assert.equal(await tab.page.locator('main img, main script').count(), 0);
  await tab.page.locator('summary').last().click();
  assert.match(await tab.text('details[open] pre'), /^\{\n {2}"id": 12345678901234567890,\n/);
  await tab.screenshot('records-hostile');
}

/** @param {Suite} suite */
async function refresh({ tab, controller }) {
  const { page } = tab;
  await page.getByLabel('Go to offset').fill('3');
  await page.evaluate(() => getSelection()?.selectAllChildren(document.querySelector('td code') ?? document.body));
  await ringfence(controller, ['produce', 'hostile'], 'one more\n');
  await page.getByText('one more').waitFor();
  assert.equal(await page.evaluate(() => String(getSelection())), MARKUP);
  assert.equal(await page.getByLabel('Go to offset').inputValue(), '3');
  assert.equal(await page.locator('details[open]').count(), 1);
}

/** @param {Suite} suite */
async function groups({ tab }) {
  const shown = GROUP.replace('\u202e', '\\u{202e}');
  await tab.visit('groups');
  assert.equal((await tab.rows('')).find(([id]) => id === 'billing')?.at(-1), String(ORDERS - 100));
  await tab.screenshot('groups');
  await tab.page.getByRole('link', { name: shown }).click();
  await tab.page.getByRole('link', { name: 'hostile/0' }).waitFor();
  assert.equal(await tab.text('h1'), shown);
  assert.equal(await tab.page.locator('main img, main script').count(), 0);
  await tab.visit('group?id=billing');
  assert.deepEqual((await tab.rows('Offsets and lag')).find(([id]) => id === 'orders/0')?.slice(2), ['100', '300', '200']);
  await tab.screenshot('group');
}

/** @param {Suite} suite */
async function faults({ tab, controller }) {
  await ringfence(controller, ['fault', 'add', 'eio', '--operation', 'read', '--path', 'no-such-file']);
  await ringfence(controller, ['fault', 'scenario', 'fail-requests', '--api', 'DeleteTopics']);
  await eventually(async () => {
    await tab.visit('operations');
    assert.match((await tab.rows('Active faults')).map((row) => row[0]).join('\n'), /^scenario fail-requests .*\n.*no-such-file/);
  });
  await tab.screenshot('operations');
  await ringfence(controller, ['fault', 'clear']);
}

/** @param {Suite} suite */
async function noCopies({ tab }) {
  await tab.visit('topics');
  await tab.page.locator('header nav').getByRole('link', { name: 'Mirror' }).click();
  await eventually(async () => assert.match(await tab.text(), /No topic is a copy/));
  assert.equal(await tab.text('header nav [aria-current]'), 'Mirror');
  await tab.visit('mirror?filter=orders');
  assert.match(await tab.text(), /No copy matches the filter/);
}

/** @param {Suite} suite */
async function themes({ tab: { page } }) {
  const isDark = () => page.evaluate(() => Number(getComputedStyle(document.body).backgroundColor.match(/\d+/)) < 128);
  assert.equal(await isDark(), false);
  await page.getByRole('button', { name: 'Dark theme' }).click();
  assert.equal(await isDark(), true);
  await page.reload();
  assert.equal(await isDark(), true);
  await page.getByRole('button', { name: 'Dark theme' }).click();
  for (const colorScheme of /** @type {const} */ (['dark', 'light'])) {
    await page.emulateMedia({ colorScheme });
    await eventually(async () => assert.equal(await isDark(), colorScheme === 'dark'));
  }
}

/** @param {Suite} suite */
async function phone({ tab }) {
  await tab.page.setViewportSize(PHONE);
  for (const route of ['', 'brokers', 'topics', `topic?name=${LONG_NAME}`, `partition?topic=${LONG_NAME}&partition=0`,
    'records?topic=hostile&partition=0', 'topic-records?name=hostile', 'traffic', 'groups', `group?id=${encodeURIComponent(GROUP)}`,
    'mirror', 'operations']) {
    await tab.visit(route);
    await tab.assertFits();
    await tab.screenshot(`phone-${route.split('?')[0] || 'health'}`);
  }
  await tab.page.setViewportSize(DESKTOP);
}

/** @param {Suite} suite */
async function unknownNames({ tab }) {
  for (const route of ['topic?name=missing', 'topic-records?name=missing', 'partition?topic=missing&partition=0', 'group?id=missing', 'missing']) {
    await tab.visit(route, 'failed');
    assert.match(await tab.text('#error'), /Not found.*missing/s);
  }
}

/** @param {Suite} suite */
export async function pages(suite) {
  if (!await suite.check('pages: health of a healthy cluster', () => populate(suite))) return;
  for (const [name, body] of Object.entries({
    'brokers show throughput and sync latency': brokers,
    'topics are filtered and paged': topics,
    'records are paged': records,
    'hostile records stay text': hostileRecords,
    'a refresh keeps selection, input and open records': refresh,
    'groups show their lag, and hostile ids stay text': groups,
    'operations list an active fault': faults,
    'the mirror tab says that there is no copy': noCopies,
    'the theme follows the system and the toggle': themes,
    'every page fits a phone': phone,
    'a drained broker is labelled': drained,
    'unknown names are explained': unknownNames,
  })) await suite.check(`pages: ${name}`, () => body(suite));
}
