// A further broker, whose admin port has TLS and takes passwords and tokens. The user app may only use topics and groups.

import assert from 'node:assert/strict';
import { sign } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { DESKTOP, Tab } from './browser.js';
import { eventually, run, setting } from './cluster.js';

/** @typedef {import('./check.js').Suite} Suite */

/** @param {string} name */
export const secret = (name) => `${setting('SECURED_DIR')}/security/${name}`;
/** @param {number} offset 0 is the native port, 2 the admin port, and 3 Kafka's */
export const securedAddress = (offset) => `127.0.0.1:${Number(setting('SECURED_PORT')) + 10 + offset}`;

/** @param {string[]} args @param {string} [input] */
export function asAdmin(args, input) {
  return run(`${setting('PROGRAMS')}/ringfence`, [...args, '--bootstrap', securedAddress(0), '--command-config', secret('admin.properties')], input);
}

/** The header that a proxy adds. @param {string} user @param {number} seconds until the token expires */
function bearer(user, seconds) {
  const claims = { sub: user, iss: 'console-tests', aud: 'ringfence', exp: Math.floor(Date.now() / 1000) + seconds };
  const signed = [{ alg: 'ES256', kid: 'console', typ: 'JWT' }, claims].map((part) => Buffer.from(JSON.stringify(part)).toString('base64url')).join('.');
  const signature = sign('sha256', Buffer.from(signed), { key: readFileSync(setting('ISSUER_KEY')), dsaEncoding: 'ieee-p1363' });
  return { Authorization: `Bearer ${signed}.${signature.toString('base64url')}` };
}

/** @param {Suite} suite @param {import('playwright-core').BrowserContextOptions} login @param {(tab: Tab) => Promise<void>} body */
async function withTab({ browser }, login, body) {
  // Chromium cannot be given a CA for one run, so this looks at the certificate itself.
  const page = await browser.newPage({ viewport: DESKTOP, ignoreHTTPSErrors: true, ...login });
  try {
    const tab = new Tab(page, `https://${securedAddress(2)}`);
    const response = await page.goto(`${tab.origin}/#/topics`);
    assert.deepEqual([response?.status(), (await response?.securityDetails())?.subjectName], [200, 'broker-1']);
    await body(tab);
    assert.deepEqual(tab.complaints, []);
  } finally {
    await page.close();
  }
}

/** @param {Tab} tab */
async function showsTopic(tab) {
  await eventually(async () => {
    await tab.visit('topics');
    assert.deepEqual((await tab.rows('')).find(([name]) => name === 'salaries')?.slice(1, 5), ['ok', '1', '1', '2']);
  });
  await tab.visit('records?topic=salaries&partition=0');
  assert.deepEqual((await tab.rows('Records')).map((row) => row[3]), ['first', 'second']);
}

/** @param {Tab} tab */
async function password(tab) {
  await asAdmin(['topics', 'create', 'salaries', '--partitions', '1']);
  await asAdmin(['produce', 'salaries'], 'first\nsecond\n');
  await showsTopic(tab);
  await tab.visit('');
  assert.match(await tab.text(), /Live brokers\s+1\s/);
  for (const route of ['brokers', 'traffic', 'topic?name=salaries', 'topic-records?name=salaries', 'partition?topic=salaries&partition=0',
    'groups', 'transactions', 'mirror', 'operations']) {
    await tab.visit(route);
    assert.doesNotMatch(await tab.text(), /may be incomplete/, route);
  }
}

/** @param {Tab} tab */
async function token(tab) {
  await showsTopic(tab);
  await tab.visit('', 'failed');
  assert.match(await tab.text('#error'), /Not permitted\s+User:app is not authorized/);
  await tab.visit('records?topic=salaries&partition=0');
  await tab.page.setExtraHTTPHeaders(bearer('app', -3600));
  // No reload: the open page must find out by itself.
  await tab.until('failed');
  assert.match(await tab.text('#error'), /Not signed in.*renew your token/s);
  assert.equal(await tab.text(), '');
  await tab.page.setExtraHTTPHeaders(bearer('app', 3600));
  await showsTopic(tab);
}

/** @param {Suite} suite */
export async function secured(suite) {
  const admin = { username: 'admin', password: readFileSync(secret('admin.password'), 'utf8').trim() };
  if (!await suite.check('secured: every page works over TLS, with a password', () => withTab(suite, { httpCredentials: admin }, password))) return;
  // A 401 opens the browser's dialog. The wrong password closes it again.
  const login = { extraHTTPHeaders: bearer('app', 3600), httpCredentials: { username: 'app', password: 'wrong' } };
  await suite.check("secured: a token has its user's rights, and the records go when it expires", () => withTab(suite, login, token));
}
