// The results and query plans that the SQL editor shows.

import { fill, html } from "./dom.js";
import { formatCount, formatLatency, shorten } from "./format.js";
import { exportButtons, grid } from "./grid.js";
import { pager } from "./pager.js";
import { isFormula } from "./values.js";
import { badge, card, notice } from "./widgets.js";

/** @import { Outcome, Result } from "./sql.js" */

/** Of a longer script, only the last results are shown. */
const RESULTS_MAX = 20;

/** @param {Result} result */
function caption({ sql }) {
  return html("code", "caption", shorten(sql, 200));
}

/**
 * How the exports differ from the query's result.
 * @param {Result} result
 */
function exportNotes({ columns, rows, hasMore }) {
  const count = formatCount(rows.length, "row");
  const limit = `Only the first ${count} are shown and exported. For more, raise the row limit.`;
  const formula = `CSV puts an apostrophe before text that a spreadsheet would run as a formula,
    such as +49. JSON is exact.`;
  const hasFormula = [columns.map(({ name }) => name), ...rows].some((row) => row.some(isFormula));
  return [hasMore && notice("warning", limit), hasFormula && notice("info", formula)];
}

/** @param {Result} result */
function rowsCard(result) {
  const { columns, rows } = result;
  const content = html("div", "rows");
  /** @param {number} page */
  const show = (page) => fill(content, grid({ columns, rows: pages.slice(rows, page) }));
  const pages = pager("row", show);
  show(1);
  const header = html("header", "", caption(result), ...exportButtons("result", result));
  const time = html("span", "hint", formatLatency(result.time_us));
  const footer = html("footer", "", time, pages.element);
  return html("section", "card result", header, ...exportNotes(result), content, footer);
}

/** @param {Result} result */
function resultElement(result) {
  if (result.columns.length > 0) return rowsCard(result);
  // After other statements, SQLite's count is that of an earlier one.
  const hasCount = /^(INSERT|REPLACE|UPDATE|DELETE|WITH)\b/i.test(result.sql);
  const summary = hasCount ? `${formatCount(result.changes, "row")} changed` : "Done";
  return notice("good", html("strong", "", summary), caption(result));
}

/**
 * The steps of EXPLAIN QUERY PLAN as a tree.
 * @param {Result} result
 */
function planCard({ rows, sql }) {
  const root = html("ul", "plan");
  const lists = new Map();
  for (const [id, parent, , detail] of rows) {
    const [text, children] = [String(detail), html("ul")];
    const isFullScan = /^SCAN (?!CONSTANT ROW|.*VIRTUAL TABLE)/.test(text);
    const mark = isFullScan
      ? badge("Full scan", "warning")
      : /^SEARCH (?!.*AUTOMATIC)/.test(text) && badge("Index", "good");
    const step = html("li", "", html("div", "", html("code", "", text), mark), children);
    (lists.get(parent) ?? root).append(step);
    lists.set(id, children);
  }
  const statement = html("code", "caption", shorten(sql.replace(/^EXPLAIN QUERY PLAN /, ""), 200));
  const none = html("p", "no-rows", "SQLite has no plan for this statement.");
  return card("Query plan", statement, rows.length > 0 ? root : none);
}

/**
 * @param {Outcome} outcome
 * @param {string[]} statements
 */
export function outcomeElements({ results, error, isRolledBack }, statements) {
  const omitted = results.length - RESULTS_MAX;
  const place = `Statement ${results.length + 1} of ${statements.length}: `;
  const rollback = "The transaction was rolled back, because this run did not commit it.";
  /** @param {Result} result */
  const isPlan = ({ sql }) => /^EXPLAIN\s+QUERY\s+PLAN\b/i.test(sql);
  return [
    error && notice("bad", statements.length > 1 && place, error.message),
    isRolledBack && notice("warning", rollback),
    omitted > 0 && notice("info", `Not shown: ${formatCount(omitted, "earlier result")}.`),
    ...results.slice(-RESULTS_MAX).map((at) => (isPlan(at) ? planCard(at) : resultElement(at))),
  ];
}
