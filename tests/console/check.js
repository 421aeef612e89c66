// Runs the checks of the console. Each prints `ok` or `not ok`; the last line counts them.

import assert from 'node:assert/strict';
import { Tab, launch } from './browser.js';
import { api, eventually, setting } from './cluster.js';
import { constructed } from './constructed.js';
import { damage } from './damage.js';
import { failover } from './failover.js';
import { mirror } from './mirror.js';
import { outage } from './outage.js';
import { pages } from './pages.js';
import { records } from './records.js';
import { secured } from './secured.js';
import { shares } from './shares.js';
import { tiered } from './tiered.js';
import { topicRecords } from './topic-records.js';
import { traffic } from './traffic.js';
import { transactions } from './transactions.js';
import { wide } from './wide.js';

/**
 * The tab shows the controller's console. That broker is never killed.
 * @typedef {{browser: import('playwright-core').Browser, tab: Tab, controller: number,
 *   check: (name: string, body: () => Promise<void>) => Promise<boolean>}} Suite
 */

// The failover is first, while its partition is among the few that the health page names. The outage leaves a broker down.
const SUITES = { failover, pages, topicRecords, records, traffic, transactions, wide, tiered, shares, damage, secured, mirror, constructed, outage };
const only = setting('ONLY').split(',').filter(Boolean);
for (const name of only) assert.ok(name in SUITES, `there is no suite ${name}, only ${Object.keys(SUITES).join(', ')}`);

let runs = 0;
let violations = 0;

const controller = await eventually(async () => {
  const health = await api(1, 'health');
  assert.equal(health.counts?.brokers, 3);
  assert.ok(health.controller !== null);
  return health.controller;
});
const browser = await launch();
const tab = await Tab.open(browser, controller);

/** @type {Suite['check']} */
async function check(name, body) {
  runs++;
  try {
    await body();
    assert.deepEqual(tab.complaints, []);
    console.log(`ok ${name}`);
    return true;
  } catch (error) {
    violations++;
    tab.complaints.length = 0;
    console.log(`not ok ${name}: ${error instanceof Error ? error.stack : error}`);
    return false;
  }
}

try {
  for (const [name, suite] of Object.entries(SUITES)) {
    if (only.length === 0 || only.includes(name)) await suite({ browser, tab, controller, check });
  }
} finally {
  await browser.close();
}
console.log(`${runs} runs, ${violations} violations`);
process.exitCode = violations > 0 ? 1 : 0;
