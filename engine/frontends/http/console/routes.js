// The URL's fragment, such as `#data?database=app.db&table=users`.

/**
 * @typedef {object} View
 * @property {HTMLElement} element
 * @property {(parameters: URLSearchParams) => void} [update] Follows a route within its database.
 *
 * @typedef {object} Context
 * @property {string} database Empty in the overview.
 * @property {URLSearchParams} parameters
 * @property {AbortSignal} signal Aborted when the user leaves the view.
 */

/**
 * @param {string} view
 * @param {Record<string, string>} parameters
 */
export function linkTo(view, parameters = {}) {
  const query = String(new URLSearchParams(parameters));
  return query ? `#${view}?${query}` : `#${view}`;
}

export function currentRoute() {
  const [, name, query] = /^#?([^?]*)(.*)$/.exec(location.hash) ?? [];
  return { name, parameters: new URLSearchParams(query) };
}
