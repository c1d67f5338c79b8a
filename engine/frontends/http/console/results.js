// The results and query plans that the SQL editor shows.

import { fill, html } from "./dom.js";
import { formatCount, formatLatency, shorten } from "./format.js";
import { PAGE_ROWS, exportButtons, grid, pager } from "./grid.js";
import { badge, card, notice } from "./widgets.js";

/** @import { Outcome, Result } from "./sql.js" */

/** Of a longer script, only the last results are shown. */
const RESULTS_MAX = 20;

/** @param {Result} result */
function caption({ sql }) {
  return html("code", "caption", shorten(sql, 200));
}

/** @param {Result} result */
function rowsCard(result) {
  const { columns, rows } = result;
  const content = html("div", "rows");
  /** @param {number} offset */
  const show = (offset) => {
    const page = rows.slice(offset, offset + PAGE_ROWS);
    fill(content, grid({ columns, rows: page }));
    const hasMore = offset + PAGE_ROWS < rows.length;
    pages.show({ offset, count: page.length, hasMore, total: rows.length });
  };
  const pages = pager(show);
  show(0);
  const header = html("header", "", caption(result), ...exportButtons("result", result));
  const time = html("span", "hint", formatLatency(result.time_us));
  return html("section", "card result", header, content, html("footer", "", time, pages.element));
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
