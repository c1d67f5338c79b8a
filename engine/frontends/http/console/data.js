// The tables of a database, with their rows and definitions.

import { fill, html } from "./dom.js";
import { formatCount } from "./format.js";
import { PAGE_ROWS, grid, pager } from "./grid.js";
import { icon } from "./icons.js";
import { readPage } from "./page_query.js";
import { linkTo } from "./routes.js";
import { isCaptured, readSchema } from "./schema.js";
import { read } from "./sql.js";
import { quoteName, quoteText, visibleName } from "./syntax.js";
import { badge, emptyState, errorNotice, iconButton, loading } from "./widgets.js";
import { segmented, sqlBlock, table } from "./widgets.js";

/**
 * @import { Order } from "./grid.js"
 * @import { Context, View } from "./routes.js"
 * @import { Schema, Table } from "./schema.js"
 * @import { Value } from "./values.js"
 */

/** A longer list of tables gets a filter. */
const UNFILTERED_TABLES_MAX = 12;

/**
 * Pages through the rows of a table.
 * @param {string} database
 * @param {string} name
 * @param {AbortSignal} signal
 */
function rowsPanel(database, name, signal) {
  /** @type {Order | null} */
  let order = null;
  /** @type {number | null} */
  let total = null;
  let page = { offset: 0, count: 0, hasMore: false };
  let loads = new AbortController();
  const content = html("div", "rows", loading());
  /** @param {number} index */
  const onsort = async (index) => {
    order = { index, isDescending: order?.index === index && !order.isDescending };
    await load(0);
    content.querySelectorAll("th")[index]?.querySelector("button")?.focus();
  };
  /** @param {number} offset */
  const load = async (offset) => {
    loads.abort();
    loads = new AbortController();
    const current = AbortSignal.any([signal, loads.signal]);
    // The extra row shows whether there is another page.
    const range = { order, offset, count: PAGE_ROWS + 1 };
    content.ariaBusy = "true";
    try {
      const { columns, rows } = await readPage(database, name, range, current);
      const hasMore = rows.splice(PAGE_ROWS).length > 0;
      const scrolled = content.firstElementChild?.scrollLeft ?? 0;
      const none = rows.length === 0 && html("p", "no-rows", "No rows");
      fill(content, grid({ columns, rows }, { order, onsort }), none);
      content.firstElementChild?.scrollTo(scrolled, 0);
      page = { offset, count: rows.length, hasMore };
      if (!hasMore && rows.length > 0) total = offset + rows.length;
      pages.show({ ...page, total });
      footer.hidden = false;
    } catch (error) {
      if (current.aborted) return;
      fill(content, errorNotice(error));
    }
    content.ariaBusy = "false";
  };
  // Counting reads the whole table, so the rows do not wait for it, and it may fail.
  const reload = async () => {
    await load(page.offset);
    if (!page.hasMore) return;
    const sql = `SELECT count(*) FROM ${quoteName(name)}`;
    const results = await read(database, [sql], signal).catch(() => null);
    total = results && Number(results[0].rows[0][0]);
    pages.show({ ...page, total });
  };
  const pages = pager(load);
  const refresh = iconButton("refresh", "Reload the rows", reload);
  const footer = html("footer", { hidden: true }, refresh, pages.element);
  reload();
  return [content, footer];
}

/**
 * @param {Value[]} column
 * @param {Value[][]} references
 */
function columnRow([name, type, notNull, fallback, key, hidden], references) {
  const targets = references.filter(([from]) => from === name);
  const constraints = [
    Boolean(key) && badge("Primary key", "accent"),
    Boolean(notNull) && badge("Not null"),
    Number(hidden) > 1 && badge("Generated"),
    ...targets.map(([, parent, to]) => badge(`→ ${parent}${to === null ? "" : `.${to}`}`)),
  ];
  return [
    html("strong", "", String(name)),
    html("code", "", String(type)),
    html("div", "badges", ...constraints),
    fallback !== null && html("code", "", String(fallback)),
  ];
}

/**
 * The columns of a table, and the SQL of it and its indexes and triggers.
 * @param {string} database
 * @param {string} name
 * @param {AbortSignal} signal
 */
function schemaPanel(database, name, signal) {
  const content = html("div", "definition", loading());
  const text = quoteText(name);
  const queries = [
    `SELECT name, type, "notnull", dflt_value, pk, hidden FROM pragma_table_xinfo(${text})`,
    `SELECT "from", "table", "to" FROM pragma_foreign_key_list(${text})`,
    `SELECT sql FROM sqlite_schema WHERE tbl_name = ${text} COLLATE NOCASE AND sql NOT NULL
      ORDER BY type IN ('index', 'trigger'), type, name`,
  ];
  read(database, queries, signal).then(
    ([columns, references, definitions]) => {
      const rows = columns.rows.map((column) => columnRow(column, references.rows));
      const sql = definitions.rows.map(([statement]) => `${statement};`).join("\n\n");
      const list = table("Columns", ["Column", "Type", "Constraints", "Default"], rows);
      fill(content, list, html("h3", "", "Definition"), sqlBlock(sql));
    },
    (error) => fill(content, errorNotice(error)),
  );
  return [content];
}

/** The choice applies to all tables, so that their schemas can be compared. */
let panel = rowsPanel;

/**
 * @param {string} database
 * @param {Schema} schema
 * @param {Table} selected
 * @param {AbortSignal} signal
 */
function tableCard(database, schema, selected, signal) {
  const body = html("div", "panel");
  let shown = new AbortController();
  /** @param {typeof panel} chosen */
  const show = (chosen) => {
    shown.abort();
    [panel, shown] = [chosen, new AbortController()];
    fill(body, ...panel(database, selected.name, AbortSignal.any([signal, shown.signal])));
  };
  show(panel);
  /** @type {[string, typeof panel][]} */
  const panels = [
    ["Rows", rowsPanel],
    ["Schema", schemaPanel],
  ];
  const header = html(
    "header",
    "",
    html("h2", "", visibleName(selected.name)),
    selected.isView && badge("View"),
    isCaptured(schema, selected) && badge("Captured", "good"),
    segmented("Content", panels, panel, show),
  );
  return html("section", "card table-card", header, body);
}

/**
 * @param {string} database
 * @param {Schema} schema
 */
function tableList(database, { tables, capture }) {
  const links = tables.map(({ name, isView }) => {
    const attributes = { href: linkTo("data", { database, table: name }), title: name };
    return html(
      "a",
      attributes,
      icon(isView ? "view" : "table"),
      html("span", "", visibleName(name)),
    );
  });
  const oninput = () => {
    const wanted = filter.value.toLowerCase();
    links.forEach((link) => (link.hidden = !link.title.toLowerCase().includes(wanted)));
  };
  const label = "Filter tables";
  const filter = html("input", {
    type: "search",
    placeholder: label,
    "aria-label": label,
    oninput,
  });
  const state = html(
    "span",
    capture ? "state good" : "state",
    `Capture is ${capture ? "on" : "off"}`,
  );
  const element = html(
    "nav",
    { class: "card tables", "aria-label": "Tables" },
    html("header", "", html("h2", "", formatCount(tables.length, "table"))),
    tables.length > UNFILTERED_TABLES_MAX && filter,
    html("div", "links", ...links),
    html("footer", "", html("a", { href: linkTo("changes", { database }) }, state)),
  );
  return { element, links };
}

/**
 * @param {Context} context
 * @returns {View}
 */
export function dataView({ database, parameters, signal }) {
  const element = html("div", "data", loading());
  let select = () => {};
  /** @param {Schema} schema */
  const show = (schema) => {
    if (schema.tables.length === 0) {
      const link = html(
        "a",
        { class: "button", href: linkTo("sql", { database }) },
        "Open the editor",
      );
      fill(element, emptyState("table", "No tables", `Create a table in ${database}.`, link));
      return;
    }
    const list = tableList(database, schema);
    let selection = new AbortController();
    select = () => {
      selection.abort();
      selection = new AbortController();
      const name = parameters.get("table") ?? schema.tables[0].name;
      const selected = schema.tables.find((other) => other.name === name);
      list.links.forEach((link) => (link.ariaCurrent = link.title === name ? "true" : null));
      const current = AbortSignal.any([signal, selection.signal]);
      element.lastChild?.replaceWith(
        selected
          ? tableCard(database, schema, selected, current)
          : emptyState("table", "Table not found", `${database} has no table named ${name}.`),
      );
    };
    fill(element, list.element, html("div"));
    select();
  };
  readSchema(database, signal).then(show, (error) => fill(element, errorNotice(error)));
  /** @param {URLSearchParams} changed */
  const update = (changed) => {
    parameters = changed;
    select();
  };
  return { element, update };
}
