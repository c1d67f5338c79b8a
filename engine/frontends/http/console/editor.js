// The SQL editor.

import { RequestError } from "./api.js";
import { findDatabase } from "./databases.js";
import { fill, html } from "./dom.js";
import { formatClock, formatCount, messageOf, shorten } from "./format.js";
import { historyCard } from "./history.js";
import { monitor } from "./monitor.js";
import { outcomeElements } from "./results.js";
import { linkTo, parameter } from "./routes.js";
import { runReadOnly, runWriting } from "./sql.js";
import { highlight, splitStatements } from "./syntax.js";
import { button, emptyState, errorNotice, loading, notice } from "./widgets.js";
import { setEnabled, showDialog, sqlBlock } from "./widgets.js";

/** @import { Context, View } from "./routes.js" */

const MODIFIER = /Mac|iPhone|iPad/.test(navigator.userAgent) ? "⌘" : "Ctrl";
/** The choices for the rows of each query. All of them are held in memory. */
const ROW_LIMITS = [1_000, 10_000, Infinity];

/**
 * @param {string} database
 * @param {string[]} statements
 */
async function confirmWrite(database, statements) {
  const shown = findDatabase(database)?.id;
  const text = html("p", "", "This SQL can change ", html("strong", "", database), ". ");
  text.append("There is no undo.");
  const sql = sqlBlock(shorten(statements.map((statement) => `${statement};`).join("\n"), 20_000));
  if (!(await showDialog("Run and write?", [text, sql], { accept: "Run and write" }))) return false;
  // The first may only join a poll that began earlier.
  await monitor.refresh();
  await monitor.refresh();
  if (monitor.error) throw monitor.error;
  if (findDatabase(database)?.id === shown) return true;
  throw new Error(`another client has dropped or replaced ${database}, so nothing was changed`);
}

/**
 * @param {unknown} error
 * @param {boolean} isCancelled
 * @param {boolean} isWriting
 */
function failureNotice(error, isCancelled, isWriting) {
  const check = "A write may have committed already: check the data before you run it again.";
  if (isCancelled)
    return isWriting ? notice("warning", `Cancelled. ${check}`) : notice("info", "Cancelled.");
  const hasResponse = error instanceof RequestError && error.status !== 0;
  return errorNotice(isWriting && !hasResponse ? `${messageOf(error)}. ${check}` : error);
}

class Editor {
  /** @type {AbortController | null} */
  #running = null;
  #input = html("textarea", {
    "aria-label": "SQL",
    placeholder: "SELECT * FROM sqlite_schema",
    spellcheck: "false",
    autocapitalize: "off",
    autocomplete: "off",
    oninput: () => this.#highlight(),
    onkeydown: (event) => this.#onKey(event),
  });
  /** The text area is transparent, and lies over this highlighted copy of its text. */
  #mirror = html("pre", { "aria-hidden": "true" });
  /** Names the database of the output, which outlasts the selection. */
  #origin = html("p", { class: "origin", hidden: true });
  #limit = html(
    "select",
    { "aria-label": "Row limit" },
    ...ROW_LIMITS.map((rows) =>
      html(
        "option",
        { value: String(rows) },
        rows < Infinity ? formatCount(rows, "row") : "All rows",
      ),
    ),
  );
  #output = html("div", "stack output");
  #announcement = html("span", { class: "unseen", role: "status" });
  #run = button("Run", () => this.#start(false), { icon: "run", kind: "primary" });
  #explain = button("Explain", () => this.#start(true), { icon: "plan" });
  #cancel = button("Cancel", () => this.cancel(), { icon: "stop" });
  #history = historyCard((sql, database) => {
    location.hash = linkTo("sql", { database });
    this.#input.value = sql;
    this.#highlight();
    this.#input.focus();
  });

  constructor() {
    const keys = html("span", "hint keys", html("kbd", "", MODIFIER), html("kbd", "", "Enter"));
    keys.append("runs the selection, or everything");
    const source = html("div", "source", html("div", "", this.#mirror, this.#input));
    const footer = html("footer", "", this.#run, this.#explain, this.#cancel, keys, this.#limit);
    const work = html(
      "div",
      "stack",
      html("section", "card", source, footer),
      this.#origin,
      this.#output,
    );
    this.element = html("div", "editor", work, this.#history.element, this.#announcement);
    const text = "Queries run immediately. Writes need a confirmation.";
    fill(this.#output, emptyState("sql", "No results yet", text));
    this.#setRunning(null);
  }

  cancel() {
    this.#running?.abort();
  }

  #highlight() {
    fill(this.#mirror, ...highlight(this.#input.value), "\n");
  }

  /** @param {KeyboardEvent} event */
  #onKey(event) {
    if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
    event.preventDefault();
    this.#start(event.shiftKey);
  }

  /** @param {AbortController | null} running */
  #setRunning(running) {
    this.#running = running;
    setEnabled(this.#run, !running);
    setEnabled(this.#explain, !running);
    if (!running && document.activeElement === this.#cancel) this.#run.focus();
    this.#cancel.hidden = !running;
    this.#announcement.textContent = running ? "Running" : "Finished";
  }

  /** @param {boolean} isPlan */
  async #start(isPlan) {
    const { value, selectionStart, selectionEnd } = this.#input;
    const script = (value.slice(selectionStart, selectionEnd) || value).trim();
    const statements = splitStatements(script).map((sql) =>
      isPlan ? `EXPLAIN QUERY PLAN ${sql.replace(/^EXPLAIN\s+(QUERY\s+PLAN\s+)?/i, "")}` : sql,
    );
    const database = parameter("database");
    if (this.#running || statements.length === 0 || database === null) return;
    const running = new AbortController();
    const options = { signal: running.signal, rowsMax: Number(this.#limit.value) };
    let isWriting = false;
    this.#setRunning(running);
    this.#history.add(script, database);
    fill(
      this.#origin,
      "Last run: ",
      html("strong", "", database),
      ` at ${formatClock(Date.now())}`,
    );
    this.#origin.hidden = false;
    fill(this.#output, loading("Running…"));
    try {
      let outcome = await runReadOnly(database, statements, options);
      if (!outcome) {
        fill(this.#output);
        if (!(await confirmWrite(database, statements))) {
          fill(this.#output, notice("info", "Nothing was changed."));
          return;
        }
        isWriting = true;
        fill(this.#output, loading("Running…"));
        outcome = await runWriting(database, statements, options);
      }
      fill(this.#output, ...outcomeElements(outcome, statements));
    } catch (error) {
      fill(this.#output, failureNotice(error, running.signal.aborted, isWriting));
    } finally {
      this.#setRunning(null);
    }
  }
}

/** @type {Editor | undefined} It keeps its text and its statement while another view is shown. */
let editor;

/**
 * @param {Context} context
 * @returns {View}
 */
export function editorView({ signal }) {
  editor ??= new Editor();
  /** @param {KeyboardEvent} event In a dialog, Escape only closes it. */
  const onkeydown = ({ key }) =>
    key === "Escape" && !document.querySelector("dialog") && editor?.cancel();
  addEventListener("keydown", onkeydown, { signal });
  return { element: editor.element };
}
