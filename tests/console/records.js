// How records are shown: as stored, and with a word on whatever is missing.

import assert from 'node:assert/strict';
import { eventually } from './cluster.js';

/** @typedef {import('./browser.js').Tab} Tab */

const ROUTE = 'records?topic=orders&partition=0';

/** @param {string} data */
const text = (data) => ({ encoding: 'utf-8', data, bytes: Buffer.byteLength(data), truncated: false });

/** Shows a constructed page, whose offsets begin at 10. @param {Tab} tab @param {object[]} changes one for each record */
async function show(tab, changes, { route = ROUTE, page = {} } = {}) {
  const records = changes.map((change, at) => (
    { offset: 10 + at, timestamp_ms: 0, key: null, value: null, headers: [], header_count: 0, visibility: 'visible', ...change }));
  const json = { log_start: 10, high_watermark: 10 + records.length, next: 10 + records.length, errors: [], records, ...page };
  await tab.page.unrouteAll();
  await tab.page.route('**/api/v1/**', (request) => request.fulfill({ json }));
  await tab.visit(route);
}

/** @param {Tab} tab */
async function unknownVisibility(tab) {
  await show(tab, [{ value: text('a') }, { visibility: null }]);
  assert.deepEqual((await tab.rows('Records')).map((row) => row.at(-1)), ['visible', 'unknown']);
}

/** @param {Tab} tab */
async function unreadable(tab) {
  await show(tab, [{}], { page: { high_watermark: 18, errors: ['offsets from 11 on could not be read'] } });
  assert.match(await tab.text(), /may be incomplete\s+offsets from 11 on/);
  assert.doesNotMatch(await tab.text(), /following the newest/);
}

/** @param {Tab} tab */
async function omissions(tab) {
  await show(tab, [{ headers: [{ key: text('h'), value: null }], header_count: 9 }], { route: `${ROUTE}&offset=3` });
  assert.match(await tab.text(), /Offset 3 was deleted\s+The log now starts at 10.*8 more headers/s);
}

/** @param {Tab} tab */
async function whitespace(tab) {
  const [keys, json] = [['user 1', 'user 1 ', ' user  1'], '{ "a":\n  1 }'];
  await show(tab, [...keys.map((key) => ({ key: text(key) })), { value: text(json) }]);
  const shown = await tab.page.locator('td > code').evaluateAll((all) => all.map((node) => {
    getSelection()?.selectAllChildren(node);
    return { copied: String(getSelection()), width: node.getBoundingClientRect().width };
  }));
  assert.deepEqual(shown.map(({ copied }) => copied), keys);
  assert.equal(new Set(shown.map(({ width }) => width)).size, keys.length);
  await tab.page.locator('summary').click();
  assert.equal(await tab.text('code.stored'), json);
}

/** @param {Tab} tab */
async function scripts(tab) {
  const [persian, padding] = ['می\u200cخواهم', 'x'.repeat(117)];
  await show(tab, [persian, 'ad\u200cmin', `${persian}\u202e`, `${padding}👩\u200d🚀`].map((value) => ({ value: text(value) })));
  assert.deepEqual(await tab.page.locator('td > code, summary code').allTextContents(),
    [persian, 'ad\\u{200c}min', `${persian}\\u{202e}`, `${padding}…`]);
}

/** @param {Tab} tab */
async function pause(tab) {
  await show(tab, [{}, {}]);
  const asked = tab.page.waitForRequest(/api\/v1\/records.*before=12/);
  await tab.page.getByRole('link', { name: 'Pause' }).click();
  await asked;
  await tab.page.getByRole('link', { name: 'Newest' }).waitFor();
  assert.doesNotMatch(await tab.text(), /following the newest/);
}

/** @param {Tab} tab */
async function offsetForms(tab) {
  await tab.visit(`${ROUTE}&offset=x`);
  assert.match(await tab.text(), /"x" is not a whole number/);
  await tab.page.getByLabel('Go to offset').fill('1e2');
  await tab.page.keyboard.press('Enter');
  await eventually(async () => assert.equal((await tab.rows('Records'))[0]?.[0], '100'));
}

/** @param {import('./check.js').Suite} suite */
export async function records({ tab, check }) {
  for (const [name, body] of Object.entries({
    'an unknown visibility is named': unknownVisibility,
    'a page that ends early says so': unreadable,
    'omitted headers and deleted offsets are named': omissions,
    'whitespace is shown and copied as stored': whitespace,
    'Persian words and emoji stay whole': scripts,
    'following can be paused': pause,
    'a wrong offset keeps the form, and 1e2 is 100': offsetForms,
  })) await check(`records: ${name}`, () => body(tab).finally(() => tab.page.unrouteAll()));
}
