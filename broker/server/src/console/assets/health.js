// The front page: what is wrong, and why.

import { get } from './api.js';
import { h } from './dom.js';
import { UNKNOWN, count, plural, time } from './format.js';
import { href } from './route.js';
import { badge, heading, notice, partitionLink, prose, stats } from './widgets.js';

/** @param {import('./api.js').Problem} problem */
function describe({ severity, title, detail, partitions }) {
  return notice(severity, title, prose(detail),
    partitions.length > 0 && h('ul', { class: 'chips' }, partitions.map((id) => h('li', {}, partitionLink(id)))));
}

/** A frozen broker keeps its session for a while. @param {{brokers: number, unresponsive: number}} counts */
function liveBrokers({ brokers, unresponsive }) {
  return unresponsive > 0 ? `${count(brokers - unresponsive)} (${count(unresponsive)} more silent)` : count(brokers);
}

/** They stay listed after their partitions have healed. @param {import('./api.js').UncleanElections} elections */
function pastLosses({ total, newest, known_since_ms: since }) {
  const limit = since === null ? 'Not every broker has reported its own.' : `Any before ${time(since)} UTC may be forgotten.`;
  if (total === 0) return h('p', { class: 'muted' }, `No unclean election is known. ${limit}`);
  return notice('warning', `${plural(total, 'unclean election')} may have lost records`,
    h('p', {}, `A partition's epoch timeline shows which. ${limit}`),
    h('ul', {}, newest.map((it) => h('li', {}, partitionLink(it), ` at ${time(it.time_ms)} UTC`))),
    total > newest.length && h('p', {}, `${count(total - newest.length)} more are not shown.`));
}

/** @type {import('./route.js').Page} */
export async function healthPage(_route, signal) {
  const { status, problems, counts, controller, cluster, broker, version, unclean_elections: unclean } = await get('health', {}, signal);
  return [
    heading('Health', [], badge(status, problems.length > 0 ? plural(problems.length, 'problem') : 'healthy')),
    h('section', { id: 'problems', 'aria-label': 'Problems', 'aria-live': 'polite' }, problems.length > 0
      ? problems.map(describe)
      : notice('ok', 'No problems', h('p', {}, 'Every partition has a leader and a full ISR.'))),
    unclean && pastLosses(unclean),
    stats([
      ['Live brokers', h('a', { href: href('brokers') }, counts ? liveBrokers(counts) : UNKNOWN)],
      ['Topics', h('a', { href: href('topics') }, count(counts?.topics ?? null))],
      ['Partitions', count(counts?.partitions ?? null)],
      ['Controller', controller === null ? 'none' : `Broker ${controller}`],
    ]),
    h('p', { class: 'muted' }, `Cluster ${cluster ?? UNKNOWN} as seen by broker ${broker}, Ringfence ${version}`),
  ];
}
