// The front page: what is wrong, and why.

import { get } from './api.js';
import { h } from './dom.js';
import { UNKNOWN, count, plural } from './format.js';
import { href } from './route.js';
import { badge, heading, notice, partitionLink, prose, stats } from './widgets.js';

/** @param {import('./api.js').Problem} problem */
function describe({ severity, title, detail, partitions }) {
  return notice(severity, title, prose(detail),
    partitions.length > 0 && h('ul', { class: 'chips' }, partitions.map((id) => h('li', {}, partitionLink(id)))));
}

/** @type {import('./route.js').Page} */
export async function healthPage(_route, signal) {
  const { status, problems, counts, controller, cluster, broker, version } = await get('health', {}, signal);
  return [
    heading('Health', [], badge(status, problems.length > 0 ? plural(problems.length, 'problem') : 'healthy')),
    h('section', { id: 'problems', 'aria-label': 'Problems', 'aria-live': 'polite' }, problems.length > 0
      ? problems.map(describe)
      : notice('ok', 'No problems', h('p', {}, 'Every partition has a leader and a full ISR. Past losses are not listed here; see a partition\'s epoch timeline.'))),
    stats([
      ['Live brokers', h('a', { href: href('brokers') }, count(counts?.brokers ?? null))],
      ['Topics', h('a', { href: href('topics') }, count(counts?.topics ?? null))],
      ['Partitions', count(counts?.partitions ?? null)],
      ['Controller', controller === null ? 'none' : `Broker ${controller}`],
    ]),
    h('p', { class: 'muted' }, `Cluster ${cluster ?? UNKNOWN} as seen by broker ${broker}, Ringfence ${version}`),
  ];
}
