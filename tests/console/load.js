// A benchmark: page load times with 10,000 partitions, and produce p99 with and without an open console.

import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { Tab, launch } from './browser.js';
import { address, api, eventually, ringfence, run, setting } from './cluster.js';

const PARTITIONS = 10_000;
const ROUNDS = 3;
const REFRESH_MS = 2000;

/** Each page's route, and the request that it repeats. @type {[string, Parameters<typeof api>[1], Record<string, string>][]} */
const PAGES = [
  ['', 'health', {}],
  ['brokers', 'brokers', {}],
  ['topics', 'topics', {}],
  ['topic', 'topic', { name: 'wide' }],
  ['partition', 'epochs', { topic: 'wide', partition: '0' }],
  ['records', 'records', { topic: 'wide', partition: '0' }],
  ['groups', 'groups', {}],
  ['group', 'group', { id: 'readers' }],
  ['mirror', 'mirror', {}],
  ['operations', 'operations', {}],
];

/** @param {number[]} values */
const median = (values) => [...values].sort((a, b) => a - b)[values.length >> 1] ?? NaN;

/** @param {() => Promise<void>} action */
async function timed(action) {
  const start = performance.now();
  await action();
  return `${(performance.now() - start).toFixed(0).padStart(6)} ms`;
}

async function loadPages() {
  const browser = await launch();
  console.log(`Page loads with ${PARTITIONS} partitions. Cold: a new tab with an empty cache. Warm: the next visit in that tab.`);
  console.log(`${'page'.padEnd(12)}${'cold'.padStart(9)}${'warm'.padStart(9)}`);
  try {
    for (const [page, , query] of PAGES) {
      const tab = await Tab.open(browser, 1);
      const visit = () => tab.visit(`${page}?${new URLSearchParams(query)}`);
      console.log(`${(page || 'health').padEnd(12)}${await timed(visit)}${await timed(visit)}`);
      await tab.page.context().close();
    }
  } finally {
    await browser.close();
  }
}

/** @returns {Promise<number>} milliseconds */
async function produceP99() {
  const load = '--topic light --partitions 1 --producers 1 --window 5 --rate 1000 --record-bytes 1000 --batch-bytes 1000 --seconds 6 --json';
  const output = await run(`${setting('PROGRAMS')}/ringfence-bench`, ['load', '--kafka', address(1, 'kafka'), ...load.split(' ')]);
  return JSON.parse(output).produce.latency.p99_ms;
}

/** Polls like one open console, without a browser that would compete for the cores. @param {typeof PAGES} visits in turn */
async function produceP99WithConsole(visits) {
  let done = false;
  const poll = async () => {
    for (let turn = 0; !done; turn++) {
      const [, name, query] = visits[turn % visits.length] ?? assert.fail('no page to poll');
      await api(1, name, query);
      await sleep(REFRESH_MS);
    }
  };
  const [p99] = await Promise.all([produceP99().finally(() => (done = true)), poll()]);
  return p99;
}

await ringfence(1, ['topics', 'create', 'wide', '--partitions', String(PARTITIONS)]);
await ringfence(1, ['produce', 'wide', '--key-separator', ':'], Array.from({ length: 5 * PARTITIONS }, (_, key) => `${key}:value\n`).join(''));
await ringfence(1, ['groups', 'reset-offsets', 'readers', '--topic', 'wide', '--to', 'beginning', '--execute']);
await eventually(async () => assert.equal((await api(1, 'topics', { filter: 'wide' })).topics[0]?.records, 5 * PARTITIONS));
await loadPages();

// The pages whose responses depend on every partition.
const heavy = PAGES.filter(([, name]) => ['health', 'topics', 'topic', 'groups'].includes(name));
const [closed, open] = /** @type {[number[], number[]]} */ ([[], []]);
console.log(`Produce p99. The open console requests one of ${heavy.map(([, name]) => name).join(', ')} every ${REFRESH_MS} ms.`);
for (let round = 1; round <= ROUNDS; round++) {
  closed.push(await produceP99());
  open.push(await produceP99WithConsole(heavy));
  console.log(`round ${round}: ${closed.at(-1)?.toFixed(2)} ms without, ${open.at(-1)?.toFixed(2)} ms with a console`);
}
const ratio = median(open) / median(closed);
console.log(`median: ${median(closed).toFixed(2)} ms without, ${median(open).toFixed(2)} ms with a console, ratio ${ratio.toFixed(2)}`);
