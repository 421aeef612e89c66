// Shows the page that the URL names, and keeps it fresh.

import { ApiError } from './api.js';
import { brokersPage } from './brokers.js';
import { find, h, morph } from './dom.js';
import { time } from './format.js';
import { groupPage, groupsPage } from './groups.js';
import { healthPage } from './health.js';
import { mirrorPage } from './mirror.js';
import { operationsPage } from './operations.js';
import { partitionPage, recordsPage } from './partition.js';
import { changed, current, href } from './route.js';
import { startTheme } from './theme.js';
import { isFollowing, topicRecordsPage } from './topic-records.js';
import { topicPage, topicsPage } from './topics.js';
import { trafficPage } from './traffic.js';
import { transactionsPage } from './transactions.js';
import { empty, notice, prose } from './widgets.js';

const REFRESH_MS = 2000;
/** A running broker responds within 4 s, if only with an error. */
const OVERDUE_MS = 5000;
const DEBOUNCE_MS = 150;

/** Each page, and the tab that it belongs to. @type {Map<string, [import('./route.js').Page, string]>} */
const PAGES = new Map([
  ['', [healthPage, '']],
  ['brokers', [brokersPage, 'brokers']],
  ['traffic', [trafficPage, 'traffic']],
  ['topics', [topicsPage, 'topics']],
  ['topic', [topicPage, 'topics']],
  ['topic-records', [topicRecordsPage, 'topics']],
  ['partition', [partitionPage, 'topics']],
  ['records', [recordsPage, 'topics']],
  ['groups', [groupsPage, 'groups']],
  ['group', [groupPage, 'groups']],
  ['transactions', [transactionsPage, 'transactions']],
  ['mirror', [mirrorPage, 'mirror']],
  ['operations', [operationsPage, 'operations']],
]);

const main = find('main');
let request = new AbortController();
let timer = 0;
/** When the data on the page was loaded. @type {number | null} */
let loadedAt = null;
/** How far each entry of the history was scrolled. The browser would restore that before the data is there.
 * @type {Map<number, number>} */
const scrolled = new Map();
let entry = 0;

/** @param {unknown} error */
function showError(error) {
  const known = error instanceof ApiError ? error : null;
  // Data that the reader may no longer see, or that is gone, is not merely stale.
  if (known && known.status >= 400 && known.status < 500) loadedAt = null;
  if (loadedAt === null) main.replaceChildren();
  const note = loadedAt !== null ? `The data below is stale: it is from ${time(loadedAt).slice(0, 19)} UTC.`
    : known?.status === 403 && !current().page ? 'Topics, Groups and Transactions show what you are permitted to see.' : null;
  morph(find('#error'), h('div', {}, notice('critical', known?.title ?? 'The page cannot be shown',
    prose(known?.message ?? String(error)), note && h('p', {}, note))));
  setState(loadedAt === null ? 'failed' : 'stale');
}

/** @param {'loading' | 'live' | 'paused' | 'stale' | 'failed'} state */
function setState(state) {
  document.body.dataset.state = state;
  find('#state').textContent = { loading: 'Loading', live: 'Live', paused: 'Not refreshed', stale: 'Stale', failed: 'No data' }[state];
}

/** Replaces the request in flight, so there is never more than one. @param {number} delay in milliseconds */
function schedule(delay) {
  request.abort();
  clearTimeout(timer);
  timer = window.setTimeout(refresh, delay);
}

async function refresh() {
  const { signal } = (request = new AbortController());
  const route = current();
  const overdue = window.setTimeout(() => {
    if (!signal.aborted && loadedAt !== null) showError(new ApiError(0, `No response for ${OVERDUE_MS / 1000} s; still waiting.`));
  }, OVERDUE_MS);
  try {
    const [page] = PAGES.get(route.page) ?? [];
    if (!page) throw new ApiError(404, `There is no page "${route.page}"; choose one above.`);
    const content = await page(route, signal);
    if (signal.aborted) return;
    morph(main, h('div', {}, ...content));
    find('#error').replaceChildren();
    document.title = `${main.querySelector('h1')?.textContent} · Ringfence`;
    if (loadedAt === null) scrollTo(0, scrolled.get(entry) ?? 0);
    loadedAt = Date.now();
    if (route.page === 'topic-records' && !isFollowing(route)) return setState('paused');
    setState('live');
  } catch (error) {
    if (signal.aborted) return;
    showError(error);
    // Another attempt would open the browser's sign-in dialog again and again.
    if (error instanceof ApiError && error.status === 401) return;
  } finally {
    clearTimeout(overdue);
  }
  if (!document.hidden) schedule(REFRESH_MS);
}

function navigate() {
  if (loadedAt !== null) scrolled.set(entry, scrollY);
  entry = history.state ?? Math.random();
  history.replaceState(entry, '');
  const tab = href(PAGES.get(current().page)?.[1] ?? 'none');
  for (const link of document.querySelectorAll('header nav a')) {
    link.ariaCurrent = link.getAttribute('href') === tab ? 'page' : null;
  }
  loadedAt = null;
  main.replaceChildren(empty('Loading…'));
  find('#error').replaceChildren();
  setState('loading');
  schedule(0);
}

main.addEventListener('input', ({ target }) => {
  if (!(target instanceof HTMLInputElement) || target.name !== 'filter') return;
  history.replaceState(entry, '', changed(current(), { filter: target.value, offset: null }));
  schedule(DEBOUNCE_MS);
});
main.addEventListener('submit', (event) => {
  event.preventDefault();
  if (!(event.target instanceof HTMLFormElement)) return;
  const fields = [...new FormData(event.target)].map(([name, value]) => [name, String(value)]);
  const before = location.hash;
  location.hash = changed(current(), Object.fromEntries(fields));
  if (location.hash === before) schedule(0);
});
addEventListener('hashchange', () => {
  navigate();
  main.focus({ preventScroll: true });
});
// The timeline is drawn for the width that it has.
addEventListener('resize', () => {
  if (document.body.dataset.state === 'live' && current().page === 'partition') schedule(DEBOUNCE_MS);
});
document.addEventListener('visibilitychange', () => {
  if (!document.hidden && document.body.dataset.state !== 'paused') schedule(0);
});
history.scrollRestoration = 'manual';
startTheme();
navigate();
