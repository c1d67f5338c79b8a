// The running statements and lock holders of all nodes, and the totals of each statement.

import { request } from "./api.js";
import { cancelButton } from "./cancellation.js";
import { fill, html, patch } from "./dom.js";
import { formatLatency, formatNumber } from "./format.js";
import { POLL_TIMEOUT_MS, monitor } from "./monitor.js";
import { highlight } from "./syntax.js";
import { badge, card, emptyState, errorNotice, loading, notice } from "./widgets.js";
import { segmented, table } from "./widgets.js";

/**
 * @import { Running } from "./monitor.js"
 * @import { Context, View } from "./routes.js"
 *
 * @typedef {"time_us" | "calls" | "max_time_us" | "lock_wait_us" | "pages_written"} Measure
 * @typedef {{database: string, sql: string} & Record<Measure, number>} Total
 * @typedef {{running: Running[], totals: Total[], missing_nodes: number[]}} Report
 */

/** @type {[string, Measure][]} */
const ORDERS = [
  ["Time", "time_us"],
  ["Calls", "calls"],
  ["Lock wait", "lock_wait_us"],
  ["Pages", "pages_written"],
];

/** @type {Measure} */
let order = "time_us";

/** @type {(tag: "th" | "td", text: string) => HTMLElement} */
const numeric = (tag, text) => html(tag, "numeric", text);

/** @param {string} sql */
function sqlCell(sql) {
  return html("td", "statement", html("code", "", ...highlight(sql)));
}

/** @param {string} name */
function nameCell(name) {
  return html("div", "name", name);
}

/** @param {Running} statement */
function runningRow(statement) {
  const { node, database, user, sql, idle, seconds, lock_seconds } = statement;
  return [
    sqlCell(sql),
    nameCell(database),
    nameCell(user ?? "–"),
    String(node),
    idle ? badge("Idle in transaction") : badge("Running", "accent"),
    numeric("td", formatLatency(seconds * 1e6)),
    numeric("td", lock_seconds === null ? "–" : formatLatency(lock_seconds * 1e6)),
    cancelButton(statement),
  ];
}

/** @param {number} node */
function missingNotice(node) {
  return notice("warning", `Node ${node} does not respond, so its statements are missing here.`);
}

/** @param {Report} report */
function runningTable({ running, missing_nodes }) {
  if (running.length === 0) {
    const scope = missing_nodes.length > 0 ? " on the other nodes" : "";
    return html("footer", "hint", `No statement or write lock is older than 0.1 s${scope}.`);
  }
  const times = ["For", "Write lock"].map((text) => numeric("th", text));
  const headings = ["Statement", "Database", "User", "Node", "State", ...times, "Action"];
  const keys = running.map(({ id }) => String(id));
  return table("Running statements", headings, running.map(runningRow), "running", keys);
}

/** @param {Total} total */
function totalRow({ sql, database, calls, time_us, max_time_us, lock_wait_us, pages_written }) {
  const times = [time_us, time_us / calls, max_time_us, lock_wait_us].map(formatLatency);
  const figures = [formatNumber(calls), ...times, formatNumber(pages_written)];
  return [sqlCell(sql), nameCell(database), ...figures.map((text) => numeric("td", text))];
}

/** @param {Total[]} totals */
function totalsTable(totals) {
  if (totals.length === 0) return html("footer", "hint", "No statement has run yet.");
  const measures = ["Calls", "Time", "Mean", "Slowest", "Lock wait", "Pages written"];
  const headings = ["Statement", "Database", ...measures.map((text) => numeric("th", text))];
  const rows = [...totals].sort((one, other) => other[order] - one[order]).map(totalRow);
  return table("Statement totals", headings, rows, "totals");
}

/**
 * @param {Context} context
 * @returns {View}
 */
export function statementsView({ signal }) {
  const [problem, running, totals] = [html("div", "stack"), html("div"), html("div")];
  /** @type {Report | null} */
  let report = null;
  const render = () => {
    patch(running, report ? runningTable(report) : loading());
    patch(totals, report ? totalsTable(report.totals) : loading());
  };
  const orders = segmented("Order", ORDERS, order, (measure) => {
    order = measure;
    render();
  });
  const cards = [card("Running", null, running), card("Totals", orders, totals)];
  const element = html("div", "stack statements", problem, ...cards);
  const denied = new AbortController();
  const poll = async () => {
    try {
      const options = { signal: AbortSignal.any([signal, AbortSignal.timeout(POLL_TIMEOUT_MS)]) };
      report = await (await request("/console/statements", options)).json();
      if (!report) {
        const text = "Only users with the permission operate can see statements.";
        fill(element, emptyState("history", "Permission denied", text));
        return denied.abort();
      }
      patch(problem, ...report.missing_nodes.map(missingNotice));
    } catch (error) {
      report = null;
      patch(problem, errorNotice(error));
    }
    render();
  };
  render();
  monitor.repeat(poll, AbortSignal.any([signal, denied.signal]));
  return { element };
}
