// What is hard to provoke in a cluster. The browser gets constructed API responses instead.

import assert from 'node:assert/strict';
import { DESKTOP, PHONE } from './browser.js';

/** @typedef {import('./browser.js').Tab} Tab @typedef {import('./assets/api.js').Epochs} Epochs */

const BIG = 50_000_000;
const NO_NAMES = { total: 0, names: [] };
const TOPIC = { name: 't', partitions: 3, replicas: 2, records: 7, bytes: 70, unhealthy: 0, offline: 0, damaged: 0, severity: 'ok' };

/** @param {Tab} tab @param {number} status @param {unknown} json */
async function respond({ page }, status, json) {
  await page.unrouteAll();
  await page.route('**/api/v1/**', (route) => route.fulfill({ status, json }));
}

/** @param {number[]} bounds where epochs 1, 2, ... start, and the log's end @param {number} uncommitted */
function log(bounds, uncommitted = 0) {
  const end = bounds.at(-1) ?? 0;
  const epochs = bounds.slice(1).map((next, index) => ({ epoch: index + 1, start: bounds[index] ?? 0, end: next }));
  return { log_start: 0, high_watermark: end - uncommitted, durable_end: end - uncommitted / 2, log_end: end, fenced: null, epochs };
}

/** @param {number[]} bounds @returns {Epochs} */
function history(bounds) {
  return {
    leader: 2, leader_epoch: bounds.length - 1, isr: [2], forgotten_epoch: null,
    verdict: { committed_lost: 'yes', text: 'An unclean election removed 20 committed records from broker 1.' },
    replicas: [
      { broker: 1, role: 'out of sync', error: null, log: log(bounds.slice(0, -1)) },
      { broker: 2, role: 'leader', error: null, log: log(bounds, 2) },
      { broker: 3, role: 'out of sync', error: 'the broker is down', log: null },
    ],
    events: [{ time_ms: 0, kind: 'truncation', text: 'Broker 1 truncated', cause: null, broker: 1, from: BIG + 20, to: BIG, epoch: 1, committed_lost: 'yes' }],
  };
}

/** @param {Tab} tab @param {string} selector */
function boxes({ page }, selector) {
  return page.locator(`#timeline ${selector}`).evaluateAll((all) => all.map((node) => node.getBoundingClientRect().toJSON()));
}

/** @param {Tab} tab @param {string} name @param {number[]} bounds */
async function staysLegible(tab, name, bounds) {
  await respond(tab, 200, history(bounds));
  for (const size of [PHONE, DESKTOP]) {
    await tab.page.setViewportSize(size);
    await tab.visit('partition?topic=constructed&partition=0');
    await tab.screenshot(`constructed-${name}-${size.width}`);
    assert.match(await tab.text('#verdict'), /Committed records were lost/);
    assert.equal((await boxes(tab, '.truncated rect')).length, 1);
    for (const { width } of await boxes(tab, ':is(.block, .truncated) rect')) assert.ok(width >= 8, `a range is ${width} px wide`);
    const labels = await boxes(tab, '.axis text');
    assert.ok(labels.length >= 3);
    for (const a of labels) {
      assert.ok(labels.every((b) => a === b || a.top !== b.top || a.right <= b.left || b.right <= a.left), 'ticks collide');
    }
  }
}

/** @param {Tab} tab */
async function errors(tab) {
  for (const [status, shown] of Object.entries({ 401: /Not signed in.*sign in/s, 403: /Not permitted.*the cause/s, 503: /cannot respond.*the cause/s })) {
    await respond(tab, Number(status), { error: 'the cause' });
    await tab.visit('', 'failed');
    assert.match(await tab.text('#error'), shown);
  }
}

/** @param {Tab} tab */
async function staleData(tab) {
  await tab.page.unrouteAll();
  await tab.visit('topics');
  await tab.page.route('**/api/v1/**', (route) => route.abort());
  await tab.until('stale');
  assert.match(await tab.text('#error'), /unreachable.*stale/s);
  assert.match(await tab.text(), /orders/);
  await tab.screenshot('stale');
  await tab.page.unrouteAll();
  await tab.until('live');
  assert.equal(await tab.text('#error'), '');
}

/** @param {Tab} tab */
async function damageAndMoves(tab) {
  const id = { topic: 'orders', partition: 4 };
  await respond(tab, 200, {
    damage: [{ ...id, broker: 1, from: 5, to: 9, since_ms: 0, given_up: false, cause: 'bad checksum' }],
    reassignments: [{ ...id, replicas: [1, 2, 4], adding: [4], removing: [1] }],
    faults: [], scenarios: [], deletions: [], errors: ['broker 3 is down'],
  });
  await tab.visit('operations');
  assert.deepEqual(await tab.rows('Damaged ranges'), [['orders/4', '1', '5–8', 'damaged', '1970-01-01 00:00:00.000', 'bad checksum']]);
  assert.deepEqual(await tab.rows('Reassignments'), [['orders/4', '1, 2, 4', '4', '1']]);
  assert.match(await tab.text(), /may be incomplete\s+broker 3 is down/);
}

/** @param {Tab} tab */
async function forgottenElection(tab) {
  await respond(tab, 200, { ...history([0, 5, 9]), events: [], forgotten_epoch: 2, verdict: { committed_lost: 'no', text: '' } });
  await tab.visit('partition?topic=constructed&partition=0');
  assert.match(await tab.text('#verdict .notice.info'), /since epoch 2 began; earlier history is forgotten/);
}

/** @param {Tab} tab */
async function offlineTopic(tab) {
  const topics = [{ ...TOPIC, records: null, bytes: null, unhealthy: 3, offline: 1, severity: 'critical' }];
  await respond(tab, 200, { total: 1, topics, restorable: NO_NAMES, errors: [] });
  await tab.visit('topics');
  assert.deepEqual(await tab.rows(''), [['t', '1 offline, 2 unhealthy', '3', '2', 'unknown', 'unknown']]);
  assert.equal(await tab.page.locator('tbody .badge.critical').count(), 1);
}

/** @param {Tab} tab */
async function damagedTopic(tab) {
  const topics = [{ ...TOPIC, unhealthy: 1, damaged: 1, severity: 'critical' }];
  await respond(tab, 200, { total: 1, topics, restorable: NO_NAMES, errors: ['damage of broker 3: no response'] });
  await tab.visit('topics');
  assert.equal(await tab.text('tbody .badge.critical'), '1 damaged');
  assert.match(await tab.text(), /may be incomplete\s+damage of broker 3/);
}

/** @param {Tab} tab */
async function restorableTopics(tab) {
  await respond(tab, 200, { total: 0, topics: [], restorable: { total: 3, names: ['a', 'b'] }, errors: [] });
  await tab.visit('topics');
  assert.match(await tab.text(), /No topics.*Restorable topics.*a, b and 1 more.*ringfence topics restore/is);
}

/** @param {Tab} tab */
async function longList(tab) {
  const topics = Array.from({ length: 100 }, (_, at) => ({ ...TOPIC, name: `t${at}` }));
  await respond(tab, 200, { total: 302, topics, restorable: NO_NAMES, errors: [] });
  await tab.visit('topics');
  await tab.page.evaluate(() => scrollTo(0, 900));
  await tab.visit('topics?offset=100');
  assert.equal(await tab.page.evaluate(() => scrollY), 0);
  await tab.page.evaluate(() => window.history.back());
  await tab.page.getByText('1–100 of 302').waitFor();
  assert.equal(await tab.page.evaluate(() => scrollY), 900);
  await respond(tab, 200, { total: 302, topics: [], restorable: NO_NAMES, errors: [] });
  await tab.visit('topics?offset=9000');
  assert.match(await tab.text(), /The list ends before this page.*302 in all/s);
}

/** @param {Tab} tab */
async function balancer(tab) {
  await respond(tab, 200, {
    brokers: [{ id: 4, state: 'down', severity: 'warning', problems: ['down'], controller: false,
      mode: 'decommissioning', replicas: 9, replica_bytes: null, disk: null, shards: [] }],
    balancer: { rebalancing: false, moves_running: 2, moves_waiting: 7, bytes_left: 3e9, throttle: 5e7, blocked: 'orders/4 has no leader' },
  });
  await tab.visit('brokers');
  assert.match(await tab.text('main .notice'), /blocked.*no leader\s+2 moves running, 7 waiting, 3.0 GB to copy at up to 50.0 MB\/s/s);
  assert.match(await tab.text('[data-key="broker 4"]'), /down\s+decommissioning\s+9 replicas/);
  await tab.screenshot('brokers-balancing');
}

/** @param {Tab} tab */
async function pausedSearch(tab) {
  await respond(tab, 200, { partitions: { from: 0, to: 2, total: 2 }, next: '7.-', remaining: 7, records: [], errors: ['partition 1: no leader'] });
  await tab.visit('topic-records?name=orders&search=rare', 'paused');
  assert.match(await tab.text(), /partition 1: no leader.*No match.*Paused at the limit.*7 offsets left/s);
  assert.match(await tab.page.getByRole('link', { name: 'Continue' }).getAttribute('href') ?? '', /search=rare&cursor=7\.-$/);
  await tab.screenshot('search-paused');
}

/** Acts as a proxy that serves the console below a prefix, and nothing else. @param {Tab} tab */
async function behindPrefix(tab) {
  await tab.page.unrouteAll();
  await tab.page.route('**', async (route) => {
    const url = route.request().url();
    if (!url.startsWith(`${tab.origin}/prefix/`)) return route.abort();
    return route.fulfill({ response: await route.fetch({ url: url.replace('/prefix/', '/') }) });
  });
  await tab.page.goto(`${tab.origin}/prefix/#/topics`);
  await tab.until('live');
  assert.match(await tab.text(), /orders/);
  await tab.page.unrouteAll({ behavior: 'wait' });
}

/** @param {Tab} tab */
async function shareGroup(tab) {
  const queue = { topic: 'jobs', partition: 0, offset: 11, in_flight: 22, redelivered: 33, reached_delivery_limit: 44, lag: 55 };
  await respond(tab, 200, { state: 'Stable', protocol: 'share', lag: 55, total: 1, members: [], partitions: [queue] });
  await tab.visit('group?id=workers');
  assert.match(await tab.text(), /In flight.*Redelivered.*Reached limit.*Lag.*11.*22.*33.*44.*55/is);
}

const UNCOMMITTED = { topic: 'orders', partition: 1, committed: null, end: 250, lag: 250, member: null };

/** @param {Tab} tab */
async function withoutCommit(tab) {
  await respond(tab, 200, { state: 'Empty', protocol: 'classic', lag: 250, total: 1, members: [], partitions: [UNCOMMITTED] });
  await tab.visit('group?id=billing');
  assert.deepEqual(await tab.rows('Offsets and lag'), [['orders/1', '–', 'none', '250', '250']]);
}

/** @param {Tab} tab */
async function lagOnPhone(tab) {
  const groups = [{ id: 'billing', state: 'Empty', type: 'classic', lag: 250, topics: [{ topic: 'orders', lag: 250 }] }];
  await respond(tab, 200, { groups, errors: [], state: 'Empty', protocol: 'classic', lag: 1250, total: 1, members: [], partitions: [UNCOMMITTED] });
  await tab.page.setViewportSize(PHONE);
  for (const route of ['groups', 'group?id=billing']) {
    await tab.visit(route);
    const box = await tab.page.locator('main td:last-child').boundingBox();
    assert.ok(box && box.x >= 0 && box.x + box.width <= PHONE.width, `the lag is off the screen in ${route}`);
  }
  assert.match(await tab.text('.stats'), /Total lag\s+1,250/);
  await tab.page.setViewportSize(DESKTOP);
}

/** @param {Tab} tab */
async function missingGroups(tab) {
  await respond(tab, 200, { total: 0, groups: [], errors: ['broker 3 does not respond'] });
  await tab.visit('groups');
  assert.match(await tab.text(), /at least 0.*may be incomplete\s+broker 3 does not respond/s);
  assert.doesNotMatch(await tab.text(), /No consumer groups/);
}

/** @param {Tab} tab */
async function frozenBroker(tab) {
  await tab.page.unrouteAll();
  await tab.visit('');
  let thaw = () => {};
  const frozen = new Promise((resolve) => { thaw = () => resolve(null); });
  await tab.page.route('**/api/v1/**', (route) => frozen.then(() => route.continue()));
  try {
    await tab.until('stale');
    assert.match(await tab.text('#error'), /still waiting.*stale/s);
  } finally {
    thaw();
    await tab.page.unrouteAll({ behavior: 'wait' });
  }
  await tab.until('live');
}

/** @param {Tab} tab */
async function stoppedCopy(tab) {
  const copy = { partitions: 3, source: 'kafka-1:9092', complete_ago_ms: 600_000, reported_ago_ms: 120_000, lag: null, gaps: [] };
  const stop = { kind: 'stopped', message: 'the source has <b>lost</b> records; copy it again with `ringfence mirror resync`' };
  /** @type {import('./assets/api.js').Copy[]} */
  const copies = [
    { ...copy, name: 'orders', state: 'stopped', severity: 'critical', gaps: [stop] },
    { ...copy, name: 'clicks', state: 'stale', severity: 'warning', lag: 56_319 },
    { ...copy, name: 'archive', state: 'catching up', severity: 'warning', complete_ago_ms: null, reported_ago_ms: null },
    { ...copy, name: 'users', state: 'copying', severity: 'ok', lag: 3, complete_ago_ms: 120_000 },
  ];
  await respond(tab, 200, { total: copies.length, copies, gaps: [{ kind: 'topics', message: 'these topics of the source have no copy: logs' }] });
  await tab.visit('mirror');
  assert.deepEqual(await tab.rows(''), [
    ['orders', 'stopped', 'unknown', '3', '10 min ago', '2 min ago', 'kafka-1:9092'],
    ['clicks', 'stale', '56,319', '3', '10 min ago', '2 min ago', 'kafka-1:9092'],
    ['archive', 'catching up', 'unknown', '3', 'never', 'never', 'kafka-1:9092'],
    ['users', 'copying', '3', '3', '2 min ago', '2 min ago', 'kafka-1:9092'],
  ]);
  assert.match(await tab.text('main .notice.warning'), /Not protected\s+these topics of the source have no copy: logs/);
  assert.match(await tab.text('main .notice.critical'), /orders: stopped\s+the source has <b>lost<\/b> records; copy it again/);
  assert.equal(await tab.text('main .notice code'), 'ringfence mirror resync');
  await tab.screenshot('mirror');
  await tab.page.setViewportSize(PHONE);
  await tab.assertFits();
  await tab.page.setViewportSize(DESKTOP);
}

/** @param {import('./check.js').Suite} suite */
export async function constructed({ tab, check }) {
  await check('constructed: a short tail and empty epochs are visible on a long log', async () => {
    await staysLegible(tab, 'tail', [0, BIG, BIG, BIG, BIG + 7, BIG + 90]);
    assert.equal((await boxes(tab, '.lane[data-key="2"] .vacant')).length, 2);
  });
  await check('constructed: 200 epochs stay legible', () =>
    staysLegible(tab, 'flapping', [0, ...Array.from({ length: 200 }, (_, epoch) => BIG + 10 * epoch)]));
  await check('constructed: a forgotten election is not shown as harmless', () => forgottenElection(tab));
  await check('constructed: an offline topic has no size', () => offlineTopic(tab));
  await check('constructed: a damaged topic is not ok', () => damagedTopic(tab));
  await check('constructed: restorable topics are named', () => restorableTopics(tab));
  await check('constructed: a long list keeps its scroll position, and says where it ends', () => longList(tab));
  await check('constructed: damage and reassignments are listed', () => damageAndMoves(tab));
  await check('constructed: the balancer shows its progress', () => balancer(tab));
  await check('constructed: a share group shows its counts', () => shareGroup(tab));
  await check('constructed: a partition without a commit shows its lag', () => withoutCommit(tab));
  await check('constructed: a partial list of groups says so', () => missingGroups(tab));
  await check('constructed: the page of a frozen broker is not live', () => frozenBroker(tab));
  await check('constructed: a phone shows the lag and its total', () => lagOnPhone(tab));
  await check('constructed: a stopped copy shows its cause and the next step', () => stoppedCopy(tab));
  await check('constructed: a search at its limit can be continued', () => pausedSearch(tab));
  await check('constructed: 401, 403 and 503 are explained', () => errors(tab));
  await check('constructed: data is marked stale while the broker is unreachable', () => staleData(tab));
  await check('constructed: the console works below a path prefix', () => behindPrefix(tab));
}
