// The tables of a database, and the selected one.

import { fill, html, patch } from "./dom.js";
import { formatCount, matches } from "./format.js";
import { icon } from "./icons.js";
import { linkTo, parameter, setParameters } from "./routes.js";
import { isCaptured, watchSchema } from "./schema.js";
import { visibleName } from "./syntax.js";
import { RowsPanel } from "./table_rows.js";
import { schemaPanel } from "./table_schema.js";
import { badge, emptyState, loading, searchField, segmented } from "./widgets.js";

/**
 * @import { Context, View } from "./routes.js"
 * @import { Schema, Table } from "./schema.js"
 * @typedef {{elements: HTMLElement[], reload: () => unknown}} Panel
 * @typedef {(database: string, table: string, signal: AbortSignal) => Panel} CreatePanel
 */

/** A longer list of tables gets a filter. */
const UNFILTERED_TABLES_MAX = 12;

/** @type {Record<string, string | undefined>} */
const TYPES = { view: "View", virtual: "Virtual", shadow: "Shadow" };

/** @type {[string, CreatePanel][]} */
const PANELS = [
  ["Rows", (...source) => new RowsPanel(...source)],
  ["Schema", schemaPanel],
];

/** The choice applies to all tables, so that their schemas can be compared. */
let createPanel = PANELS[0][1];

/**
 * @param {string} database
 * @param {string} name
 * @param {AbortSignal} view
 */
function tableCard(database, name, view) {
  const [body, badges] = [html("div", "panel"), html("div", "badges")];
  let shown = new AbortController();
  const open = () => {
    shown.abort();
    shown = new AbortController();
    const opened = createPanel(database, name, AbortSignal.any([view, shown.signal]));
    fill(body, ...opened.elements);
    return opened;
  };
  let panel = open();
  const choice = segmented("Content", PANELS, createPanel, (chosen) => {
    createPanel = chosen;
    panel = open();
    panel.reload();
  });
  /** @type {(schema: Schema, table: Table) => void} */
  const show = (schema, table) => {
    const type = TYPES[table.type];
    fill(badges, type && badge(type), isCaptured(schema, table) && badge("Captured", "good"));
    panel.reload();
  };
  const header = html("header", "", html("h2", "", visibleName(name)), badges, choice);
  const element = html("section", "card table-card", header, body);
  return { element, show, close: () => shown.abort() };
}

/** @param {string} database */
function tableList(database) {
  const [count, links, state] = [html("h2"), html("div", "links"), html("span")];
  /** @type {Table[]} */
  let all = [];
  /** @param {Table} table */
  const link = ({ name, type }) => {
    const href = linkTo("data", { database, table: name });
    const current = name === parameter("table") && "true";
    const attributes = { href, title: name, "data-key": name, "aria-current": current };
    const label = html("span", "", visibleName(name));
    return html("a", attributes, icon(type === "view" ? "view" : "table"), label);
  };
  const showLinks = () =>
    patch(links, ...all.filter(({ name }) => matches(name, filter.value)).map(link));
  const filter = searchField("Filter tables", showLinks);
  /** @param {Schema} schema */
  const show = ({ tables, capture }) => {
    all = tables;
    count.textContent = formatCount(tables.length, "table");
    filter.hidden = tables.length <= UNFILTERED_TABLES_MAX && filter.value === "";
    state.className = capture ? "state good" : "state";
    state.textContent = `Capture is ${capture ? "on" : "off"}`;
    showLinks();
  };
  const footer = html("footer", "", html("a", { href: linkTo("changes", { database }) }, state));
  const content = [html("header", "", count), filter, links, footer];
  const element = html("nav", { class: "card tables", "aria-label": "Tables" }, ...content);
  return { element, show };
}

/** @param {string} database */
function noTables(database) {
  const href = linkTo("sql", { database });
  const link = html("a", { class: "button", href }, "Open the editor");
  return emptyState("table", "No tables", `Create a table in ${database}.`, link);
}

/**
 * @param {Context} context
 * @returns {View}
 */
export function dataView({ database, signal }) {
  const [content, list] = [html("div", "data", loading()), tableList(database)];
  /** @type {Schema | undefined} */
  let schema;
  /** @type {ReturnType<typeof tableCard> | null} */
  let card = null;
  const closeCard = () => {
    card?.close();
    card = null;
  };
  const render = () => {
    if (!schema) return;
    const [first] = schema.tables;
    if (first && parameter("table") === null) setParameters({ table: first.name });
    const name = parameter("table");
    const selected = schema.tables.find((table) => table.name === name);
    if (!selected) closeCard();
    if (!first) return fill(content, noTables(database));
    list.show(schema);
    if (!list.element.parentNode) fill(content, list.element, html("div"));
    if (selected) {
      card ??= tableCard(database, selected.name, signal);
      card.show(schema, selected);
    }
    const missing = `${database} has no table named ${name}.`;
    const wanted = card?.element ?? emptyState("table", "Table not found", missing);
    if (content.lastChild !== wanted) content.lastChild?.replaceWith(wanted);
  };
  const { problem, check } = watchSchema(database, signal, (current) => {
    schema = current;
    render();
  });
  const update = () => {
    closeCard();
    render();
    check();
  };
  return { element: html("div", "stack", problem, content), update };
}
