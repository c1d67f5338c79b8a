// The URL's fragment, such as `#data?database=app.db&table=users`. It alone holds the selection.

/**
 * @typedef {object} View
 * @property {HTMLElement} element
 * @property {() => void} [update] Follows a route within its database. Without it, the view is
 *   created again.
 *
 * @typedef {object} Context
 * @property {string} database Empty if none is selected.
 * @property {AbortSignal} signal Aborted when the user leaves the view.
 *
 * @typedef {Record<string, string | null>} Parameters Those that are null are omitted.
 */

/**
 * @param {string} view
 * @param {Parameters} parameters
 */
export function linkTo(view, parameters = {}) {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries(parameters)) {
    if (value !== null) query.set(name, value);
  }
  return query.size > 0 ? `#${view}?${query}` : `#${view}`;
}

export function currentRoute() {
  const [, name, query] = /^#?([^?]*)(.*)$/.exec(location.hash) ?? [];
  return { name, parameters: new URLSearchParams(query) };
}

/** @param {string} name */
export function parameter(name) {
  return currentRoute().parameters.get(name);
}

/**
 * Changes parameters without a new entry in the browser's history, and without routing.
 * @param {Parameters} changes
 */
export function setParameters(changes) {
  const { name, parameters } = currentRoute();
  history.replaceState(null, "", linkTo(name, { ...Object.fromEntries(parameters), ...changes }));
}

/** The page of a list, from 1. */
export function currentPage() {
  const page = Number(parameter("page"));
  return Number.isSafeInteger(page) && page > 1 ? page : 1;
}
