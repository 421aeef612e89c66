// The parts that pages share.

import { h } from './dom.js';
import { count } from './format.js';
import { changed, href } from './route.js';

/** @typedef {import('./dom.js').Child} Child @typedef {import('./route.js').Route} Route */
/** @typedef {import('./api.js').Severity | 'info' | 'plain'} Tone */
/** @template Row @typedef {[title: string, cell: (row: Row) => Child, style?: 'number' | 'name' | 'tight']} Column */

export const PAGE_SIZE = 100;
const SYMBOLS = { ok: '✓', warning: '!', critical: '✕', info: 'i', plain: 'i' };

/** @param {Tone} tone @param {string} text */
export function badge(tone, text) {
  return h('span', { class: `badge ${tone}` }, text);
}

/** @param {Tone} tone @param {string} title @param {...Child} body */
export function notice(tone, title, ...body) {
  return h('div', { class: `notice ${tone}`, 'data-key': title },
    h('span', { class: 'symbol', role: 'img', 'aria-label': tone }, SYMBOLS[tone]),
    h('div', {}, h('strong', {}, title), ...body));
}

/** @param {string} title @param {[text: string, href: string][]} parents @param {...Child} beside */
export function heading(title, parents = [], ...beside) {
  const trail = parents.map(([text, target]) => [h('a', { href: target }, text), ' / ']);
  return h('div', { class: 'heading', 'data-key': 'heading' },
    trail.length > 0 && h('nav', { 'aria-label': 'Breadcrumb' }, trail), h('h1', {}, title), ...beside);
}

/** @param {[text: string, href: string, isCurrent: boolean][]} views */
export function tabs(views) {
  return h('nav', { class: 'tabs', 'aria-label': 'Views' },
    views.map(([text, target, isCurrent]) => h('a', { href: target, 'aria-current': isCurrent ? 'page' : null }, text)));
}

/** @param {string[]} errors why data is missing */
export function incomplete(errors) {
  return errors.length > 0 && notice('warning', 'This page may be incomplete', errors.map(prose));
}

/** @param {string} title @param {...Child} body */
export function card(title, ...body) {
  return h('section', { class: 'card', 'data-key': title }, h('h2', {}, title), ...body);
}

/** @param {[label: string, value: Child][]} items */
export function stats(items) {
  return h('dl', { class: 'stats' }, items.map(([label, value]) => h('div', {}, h('dt', {}, label), h('dd', {}, value))));
}

/** A broker's message, whose commands are in backticks. @param {string} text */
export function prose(text) {
  return h('p', {}, text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? h('code', {}, part) : part)));
}

/** @param {string} text */
export function empty(text) {
  return h('p', { class: 'empty' }, text);
}

/**
 * @template Row
 * @param {Row[]} rows @param {(row: Row) => string | number} key @param {string} none shown without rows
 * @param {Column<Row>[]} columns
 */
export function table(rows, key, none, columns) {
  if (rows.length === 0) return empty(none);
  const head = columns.map(([title, , style]) => h('th', { scope: 'col', class: style ?? null }, title));
  const body = rows.map((row) => h('tr', { 'data-key': key(row) },
    columns.map(([, cell, style]) => h('td', { class: style ?? null }, cell(row)))));
  return h('div', { class: 'scroll', 'data-key': 'table', tabindex: 0 },
    h('table', {}, h('thead', {}, h('tr', {}, head)), h('tbody', {}, body)));
}

/** @param {string} text @param {string | null} target null disables it */
export function step(text, target) {
  return h('a', { class: 'button', href: target, 'aria-disabled': target ? null : 'true' }, text);
}

/** The query parameters for the list page that a route shows. @param {Route} route */
export function paging(route) {
  return { offset: Math.max(0, Math.trunc(Number(route.query.offset)) || 0), limit: PAGE_SIZE };
}

/** @param {Route} route @param {number} total */
export function pager(route, total) {
  const { offset } = paging(route);
  if (offset === 0 && total <= PAGE_SIZE) return null;
  const end = Math.min(offset + PAGE_SIZE, total);
  const previous = Math.max(0, Math.min(offset, total) - PAGE_SIZE);
  return h('nav', { class: 'toolbar', 'aria-label': 'Paging' },
    h('span', {}, offset < total ? `${count(offset + 1)}–${count(end)} of ${count(total)}` : `${count(total)} in all`),
    step('Previous', offset > 0 ? changed(route, { offset: previous || null }) : null),
    step('Next', end < total ? changed(route, { offset: end }) : null));
}

/** @param {Route} route @param {string} label */
export function filter(route, label) {
  return h('input', { type: 'search', name: 'filter', placeholder: label, 'aria-label': label, value: route.query.filter ?? '' });
}

/** @param {string} name */
export function topicLink(name) {
  return h('a', { href: href('topic', { name }) }, name);
}

/** @param {import('./api.js').PartitionId} id @param {string} text */
export function partitionLink({ topic, partition }, text = `${topic}/${partition}`) {
  return h('a', { href: href('partition', { topic, partition }) }, text);
}
