// The running statements and lock holders of all nodes, and the totals of each statement.

import { request, sleep } from "./api.js";
import { html, patch } from "./dom.js";
import { formatLatency, formatNumber } from "./format.js";
import { highlight } from "./syntax.js";
import { badge, button, card, emptyState, errorNotice, loading } from "./widgets.js";
import { segmented, showDialog, showError, sqlBlock, table } from "./widgets.js";

/**
 * @import { Context, View } from "./routes.js"
 *
 * @typedef {object} Running
 * @property {number} id
 * @property {number} node
 * @property {string} database
 * @property {string | null} user
 * @property {string} sql
 * @property {boolean} idle
 * @property {number} seconds
 * @property {number | null} lock_seconds
 *
 * @typedef {"time_us" | "calls" | "max_time_us" | "lock_wait_us" | "pages_written"} Measure
 * @typedef {{database: string, sql: string} & Record<Measure, number>} Total
 */

const POLL_INTERVAL_MS = 1_000;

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

/** @param {Running} statement */
async function cancel({ id, sql, lock_seconds }) {
  const text =
    lock_seconds === null
      ? "The statement is stopped, and its client gets an error."
      : "Its transaction is rolled back, and its client gets an error.";
  const buttons = { accept: lock_seconds === null ? "Stop" : "Roll back", dismiss: "Keep running" };
  const content = [sqlBlock(sql), html("p", "", text)];
  if (!(await showDialog("Cancel the statement?", content, buttons))) return;
  try {
    await request(`/console/statements/cancel?id=${id}`, { method: "POST" });
  } catch (error) {
    await showError("The statement was not cancelled", error);
  }
}

/** @param {Running} statement */
function runningRow(statement) {
  const { id, node, database, user, sql, idle, seconds, lock_seconds } = statement;
  const stop = button("Cancel", () => cancel(statement), { icon: "stop" });
  stop.dataset.key = `${id} ${lock_seconds === null} ${sql}`;
  stop.ariaLabel = `Cancel the statement in ${database}`;
  return [
    sqlCell(sql),
    database,
    user ?? "–",
    String(node),
    idle ? badge("Idle in transaction") : badge("Running", "accent"),
    numeric("td", formatLatency(seconds * 1e6)),
    numeric("td", lock_seconds === null ? "–" : formatLatency(lock_seconds * 1e6)),
    stop,
  ];
}

/** @param {Running[]} running */
function runningTable(running) {
  if (running.length === 0) {
    return html("footer", "hint", "No statement or write lock is older than 0.1 s.");
  }
  const times = ["For", "Write lock"].map((text) => numeric("th", text));
  const headings = ["Statement", "Database", "User", "Node", "State", ...times, "Action"];
  return table("Running statements", headings, running.map(runningRow), "running");
}

/** @param {Total} total */
function totalRow({ sql, database, calls, time_us, max_time_us, lock_wait_us, pages_written }) {
  const times = [time_us, time_us / calls, max_time_us, lock_wait_us].map(formatLatency);
  const figures = [formatNumber(calls), ...times, formatNumber(pages_written)];
  return [sqlCell(sql), database, ...figures.map((text) => numeric("td", text))];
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
  /** @type {{running: Running[], totals: Total[]} | null} */
  let report = null;
  const render = () => {
    patch(running, report ? runningTable(report.running) : loading());
    patch(totals, report ? totalsTable(report.totals) : loading());
  };
  const orders = segmented("Order", ORDERS, order, (measure) => {
    order = measure;
    render();
  });
  const cards = [card("Running", null, running), card("Totals", orders, totals)];
  const element = html("div", "stack statements", problem, ...cards);
  const poll = async () => {
    for (; !signal.aborted; await sleep(POLL_INTERVAL_MS, signal)) {
      if (document.hidden) continue;
      try {
        report = await (await request("/console/statements", { signal })).json();
        if (!report) {
          const text = "Only users with the permission operate can see statements.";
          patch(element, emptyState("history", "Permission denied", text));
          return;
        }
        patch(problem);
        render();
      } catch (error) {
        patch(problem, errorNotice(error));
      }
    }
  };
  render();
  poll();
  return { element };
}
