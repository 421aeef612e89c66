// Headless Chromium, and a tab with the console in it.

import assert from 'node:assert/strict';
import { chromium } from 'playwright-core';
import { PATIENCE_MS, address, setting } from './cluster.js';

export const DESKTOP = { width: 1200, height: 760 };
export const PHONE = { width: 375, height: 700 };

export function launch() {
  return chromium.launch({
    executablePath: setting('CHROMIUM'),
    args: ['--disable-gpu', '--disable-quic', '--no-first-run', '--disable-background-networking',
      '--disable-component-update', '--disable-sync', '--disable-lcd-text'],
  });
}

export class Tab {
  /** Script errors, CSP violations, dialogs and requests to other origins. @type {string[]} */
  complaints = [];

  /** @param {import('playwright-core').Page} page @param {string} origin */
  constructor(page, origin) {
    this.page = page;
    this.origin = origin;
    page.setDefaultTimeout(PATIENCE_MS);
    page.on('pageerror', (error) => this.complaints.push(String(error)));
    page.on('dialog', (dialog) => this.complaints.push(`dialog: ${dialog.message()}`));
    page.on('console', (message) => {
      // Chromium logs every API error; the page shows those, and the checks look there.
      const fromApi = message.location().url.includes('/api/v1/');
      if (message.type() === 'error' && !fromApi) this.complaints.push(`${message.text()} ${message.location().url}`);
    });
    page.on('request', (request) => {
      if (new URL(request.url()).origin !== origin) this.complaints.push(`request to ${request.url()}`);
    });
  }

  /** With an empty cache. @param {import('playwright-core').Browser} browser @param {number} broker */
  static async open(browser, broker) {
    const page = await browser.newPage({ viewport: DESKTOP, colorScheme: 'light' });
    return new Tab(page, `http://${address(broker, 'admin')}`);
  }

  /** Shows a route with fresh data. @param {string} route @param {'live' | 'paused' | 'failed'} state */
  async visit(route, state = 'live') {
    if (!this.page.url().startsWith(this.origin)) await this.page.goto(`${this.origin}/#/${route}`);
    else {
      await this.page.evaluate((hash) => {
        history.pushState(null, '', hash);
        dispatchEvent(new HashChangeEvent('hashchange'));
      }, `#/${route}`);
    }
    await this.until(state);
  }

  /** @param {'live' | 'paused' | 'stale' | 'failed'} state */
  async until(state) {
    await this.page.waitForSelector(`body[data-state="${state}"]`, { state: 'attached' }).catch(async () => {
      assert.fail(`the page is not ${state}: ${await this.text('body')}`);
    });
  }

  /** @param {string} selector */
  text(selector = 'main') {
    return this.page.locator(selector).innerText();
  }

  /** The cells of a card's table. @param {string} title */
  async rows(title) {
    const rows = this.page.locator(`${title ? `[data-key="${title}"]` : 'main'} tbody tr`);
    return (await rows.allInnerTexts()).map((row) => row.split('\t').map((cell) => cell.trim()));
  }

  /** The figures above the cards, by their labels. @returns {Promise<Record<string, string>>} */
  async stats() {
    return Object.fromEntries(await this.page.locator('.stats > div').evaluateAll((all) =>
      all.map((item) => [item.firstElementChild?.textContent ?? '', item.lastElementChild?.textContent ?? ''])));
  }

  async assertFits() {
    const excess = await this.page.evaluate(() => document.documentElement.scrollWidth - innerWidth);
    assert.ok(excess <= 0, `${this.page.url()} is ${excess} px wider than the window`);
  }

  /** @param {string} name */
  async screenshot(name) {
    const directory = setting('SCREENSHOTS');
    if (directory) await this.page.screenshot({ path: `${directory}/${name}.png`, fullPage: true });
  }
}
