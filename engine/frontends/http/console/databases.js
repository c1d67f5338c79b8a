// The list of databases, from which the user selects one or creates one.

import { request } from "./api.js";
import { html, patch } from "./dom.js";
import { compareNames, formatBytes, matches } from "./format.js";
import { icon } from "./icons.js";
import { monitor } from "./monitor.js";
import { pager } from "./pager.js";
import { currentPage, currentRoute, linkTo, parameter, setParameters } from "./routes.js";
import { button, emptyState, searchField, segmented, showDialog, showError } from "./widgets.js";

/**
 * @import { Context, Parameters, View } from "./routes.js"
 * @typedef {{name: string, bytes: number}} Database
 */

/** @type {[string, string | null][]} */
const ORDERS = [
  ["Name", null],
  ["Size", "size"],
];

/** @param {string} name */
export function findDatabase(name) {
  return monitor.report?.databases.find((database) => database.name === name);
}

/** @param {string} database */
async function createDatabase(database) {
  const wasListed = findDatabase(database) !== undefined;
  const path = `/db/request?${new URLSearchParams({ database })}`;
  const response = await request(path, { method: "POST", body: ["SELECT 1"], mayCreate: true });
  const { results, notice } = await response.json();
  if (results[0].error) throw new Error(results[0].error);
  // The node reports each database that it creates, except the default one.
  const isNew = database === "main.db" ? !wasListed : notice !== undefined;
  if (!isNew) throw new Error(`a database named ${database} already exists`);
  // The first may join a poll that began before the creation.
  await monitor.refresh();
  if (!findDatabase(database)) await monitor.refresh();
}

/** Creates a database, and opens it in the current view. */
export async function newDatabase() {
  const rules = { required: true, pattern: "[A-Za-z0-9._\\-]+", autocapitalize: "off" };
  const input = html("input", { placeholder: "app.db", autofocus: true, ...rules });
  const hint = html("p", "hint", "Letters, digits, dots, underscores and hyphens.");
  const content = [html("label", "", "Name", input), hint];
  if (!(await showDialog("New database", content, { accept: "Create", kind: "primary" }))) return;
  try {
    await createDatabase(input.value);
    location.hash = linkTo(currentRoute().name, { database: input.value });
  } catch (error) {
    await showError("The database was not created", error);
  }
}

/** @type {(title: string, text: string) => HTMLElement} */
function noDatabase(title, text) {
  const create = button("New database", newDatabase, { icon: "plus", kind: "primary" });
  return emptyState("database", title, text, create);
}

/**
 * @param {Context} context
 * @returns {View}
 */
export function missingDatabaseView({ database }) {
  const text = `${database} does not exist, or you have no permission in it.`;
  return { element: noDatabase("Database not found", text) };
}

/** @param {Database} database */
function databaseLink({ name, bytes }) {
  const href = linkTo(currentRoute().name, { database: name });
  const content = [icon("database"), html("span", "", name), html("small", "", formatBytes(bytes))];
  return html("a", { href, "data-key": name }, ...content);
}

/**
 * @param {Context} context
 * @returns {View}
 */
export function databasesView({ signal }) {
  const [links, size] = [html("div", "links"), html("span", "hint")];
  /** @param {Parameters} parameters */
  const change = (parameters) => {
    setParameters({ page: null, ...parameters });
    render();
    links.scrollTo(0, 0);
  };
  const onsearch = (/** @type {string} */ text) => change({ search: text || null });
  const search = searchField("Search databases", onsearch, parameter("search") ?? "");
  const orders = segmented("Order", ORDERS, parameter("sort"), (sort) => change({ sort }));
  const pages = pager("database", (page) => change({ page: String(page) }));
  const [header, footer] = [
    html("header", "", search, orders),
    html("footer", "", size, pages.element),
  ];
  const list = html(
    "nav",
    { class: "card databases", "aria-label": "Databases" },
    header,
    links,
    footer,
  );
  const none = noDatabase("No databases", "There is none yet, or you have no permission in any.");
  const render = () => {
    const all = monitor.report?.databases ?? [];
    const [text, isBySize] = [parameter("search") ?? "", parameter("sort") === "size"];
    const found = all.filter(({ name }) => matches(name, text));
    found.sort((a, b) => (isBySize && b.bytes - a.bytes) || compareNames(a.name, b.name));
    const noMatch = found.length === 0 && html("p", "no-rows", "No database matches");
    patch(links, ...pages.slice(found, currentPage()).map(databaseLink), noMatch);
    patch(size, `${formatBytes(found.reduce((sum, { bytes }) => sum + bytes, 0))} in total`);
    [list.hidden, none.hidden] = [all.length === 0, all.length > 0];
  };
  monitor.addEventListener("change", render, { signal });
  render();
  return { element: html("div", "", list, none) };
}
