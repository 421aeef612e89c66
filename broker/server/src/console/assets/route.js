// Routes live in the URL's fragment: #/PAGE?QUERY.

import { queryString } from './api.js';

/**
 * @typedef {{page: string, query: Record<string, string | undefined>}} Route
 * @typedef {(route: Route, signal: AbortSignal) => Promise<import('./dom.js').Child[]>} Page
 */

/** @returns {Route} */
export function current() {
  const [, page = '', query = ''] = /^#?\/?([^?]*)\??(.*)$/s.exec(location.hash) ?? [];
  return { page, query: Object.fromEntries(new URLSearchParams(query)) };
}

/** @param {string} page @param {import('./api.js').Query} query */
export function href(page, query = {}) {
  return `#/${page}${queryString(query)}`;
}

/** The same page with some parameters changed. @param {Route} route @param {import('./api.js').Query} changes */
export function changed(route, changes) {
  return href(route.page, { .../** @type {Record<string, string>} */ (route.query), ...changes });
}
