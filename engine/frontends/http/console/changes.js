// The live change stream of a database, and its capture settings.

import { fill, html } from "./dom.js";
import { capitalize, formatClock, formatCount, shorten } from "./format.js";
import { valueElement } from "./grid.js";
import { icon } from "./icons.js";
import { isCaptured, readSchema } from "./schema.js";
import { runWriting } from "./sql.js";
import { follow } from "./stream.js";
import { highlight, quoteName, quoteText, visibleName } from "./syntax.js";
import { badge, button, emptyState, errorNotice, loading } from "./widgets.js";
import { segmented, showDialog, showError } from "./widgets.js";

/**
 * @import { Context, View } from "./routes.js"
 * @import { Schema } from "./schema.js"
 * @import { Change } from "./stream.js"
 * @import { Value } from "./values.js"
 */

const CHANGES_MAX = 200;
const RENDER_INTERVAL_MS = 250;

/** @type {Record<string, string | undefined>} */
const TONES = { insert: "good", update: "accent", delete: "bad", schema: "warning" };

/** @type {(one: Value | undefined, other: Value | undefined) => boolean} */
function isSame(one, other) {
  if (!(one instanceof Uint8Array && other instanceof Uint8Array)) return Object.is(one, other);
  return one.length === other.length && one.every((byte, index) => byte === other[index]);
}

/**
 * The key, and the other values of the row. For an update, only those that have changed.
 * @param {Change} change
 */
function fieldsOf({ operation, key, before, after }) {
  /** @type {(kind: string, name: string, ...values: (Node | string)[]) => HTMLElement} */
  const field = (kind, name, ...values) => html("span", kind, html("small", "", name), ...values);
  const fields = [...key].map(([name, value]) =>
    field("field key", name, valueElement(name, value)),
  );
  for (const [name, value] of operation === "delete" ? before : after) {
    const old = before.get(name);
    if (operation !== "update" || old === undefined) {
      if (!key.has(name)) fields.push(field("field", name, valueElement(name, value)));
    } else if (!isSame(old, value)) {
      const replaced = html("del", "", valueElement(name, old));
      fields.push(
        field("field", name, replaced, html("small", "", "→"), valueElement(name, value)),
      );
    }
  }
  const isUnchanged = operation === "update" && fields.length === key.size;
  return isUnchanged ? [...fields, html("small", "", "no value changed")] : fields;
}

/** @param {Change} change */
function changeItem(change) {
  const { transaction, time, operation, table, sql } = change;
  const content = sql ? [html("code", "", ...highlight(shorten(sql, 2_000)))] : fieldsOf(change);
  const number = html("span", { title: "Transaction" }, `#${transaction}`);
  return html(
    "li",
    "",
    html("span", "when", html("time", "", formatClock(time)), number),
    badge(capitalize(operation), TONES[operation]),
    html("strong", { title: table }, visibleName(table)),
    html("div", "fields", ...content),
  );
}

/** The most recent changes, with the newest transaction first. */
class Feed {
  #position = { from: "now", cursor: "" };
  /** @type {AbortController | null} Null while paused. */
  #connection = null;
  /** @type {Change[]} Received but not yet shown. */
  #pending = [];
  /** @type {{transaction: string, item: HTMLElement}[]} With the oldest first. */
  #shown = [];
  #count = 0;
  /** @type {string | undefined} Undefined for all tables. */
  #table;
  #state = html("span", { role: "status" });
  #counter = html("span", "hint");
  #problem = html("div");
  #list = html("ol", { class: "feed", tabindex: "0", "aria-label": "Changes" });
  #waiting = emptyState("changes", "Waiting for changes", "Rows appear here when they commit.");
  #toggle = button("", () => (this.#connection ? this.#pause("Paused") : this.#connect()));
  #context;
  #reload;

  /**
   * @param {Context} context
   * @param {string[]} tables
   * @param {() => unknown} reload Replaces this feed, with the current capture settings.
   */
  constructor(context, tables, reload) {
    this.#reload = reload;
    this.#context = context;
    /** @type {[string, string][]} */
    const starts = [
      ["From now", "now"],
      ["From the start", "oldest"],
    ];
    const start = segmented("Start of the stream", starts, "now", (from) => this.#restart(from));
    const options = tables.map((name) => html("option", "", shorten(visibleName(name), 40)));
    const onchange = () => {
      this.#table = tables[filter.selectedIndex - 1];
      this.#restart(this.#position.from);
    };
    const all = html("option", "", "All tables");
    const filter = html("select", { "aria-label": "Table", onchange }, all, ...options);
    const controls = html("div", "actions", filter, start, this.#toggle);
    const header = html("header", "", this.#state, this.#counter, controls);
    const content = [this.#problem, this.#waiting, this.#list];
    this.element = html("section", "card feed-card", header, ...content);
    const timer = setInterval(() => this.#render(), RENDER_INTERVAL_MS);
    context.signal.addEventListener("abort", () => clearInterval(timer));
    this.#restart("now");
  }

  /** @param {string} from */
  #restart(from) {
    this.#connection?.abort();
    this.#position = { from, cursor: "" };
    this.#pending = [];
    this.#shown = [];
    this.#count = 0;
    fill(this.#list);
    fill(this.#counter);
    this.#list.hidden = true;
    this.#waiting.hidden = false;
    this.#connect();
  }

  /** @type {(text: string, tone?: string) => void} */
  #showState(text, tone = "") {
    this.#state.className = `state ${tone}`;
    this.#state.textContent = text;
    fill(this.#toggle, ...(this.#connection ? [icon("pause"), "Pause"] : [icon("run"), "Resume"]));
  }

  /** @type {(text: string, tone?: string) => void} */
  #pause(text, tone) {
    this.#connection?.abort();
    this.#connection = null;
    this.#showState(text, tone);
  }

  async #connect() {
    this.#connection = new AbortController();
    const signal = AbortSignal.any([this.#context.signal, this.#connection.signal]);
    this.#showState("Connecting");
    fill(this.#problem);
    /** @param {Change[]} changes */
    const onchanges = (changes) => {
      const wanted = changes.filter(({ table }) => table === (this.#table ?? table));
      this.#count += wanted.length;
      this.#pending = this.#pending.concat(wanted).slice(-CHANGES_MAX);
    };
    /** @param {boolean} isUp */
    const onconnection = (isUp) =>
      isUp ? this.#showState("Live", "good") : this.#showState("Reconnecting", "warning");
    try {
      await follow(this.#context.database, this.#position, { onchanges, onconnection }, signal);
    } catch (error) {
      if (signal.aborted) return;
      this.#pause("Stopped", "bad");
      const restart = button("Restart from now", this.#reload);
      fill(this.#problem, html("div", "problem", errorNotice(error), restart));
      this.#waiting.hidden = true;
    }
  }

  #render() {
    const changes = this.#pending.splice(0);
    if (changes.length === 0) return;
    for (const change of changes) {
      const [item, previous] = [changeItem(change), this.#shown.at(-1)];
      if (previous?.transaction === change.transaction) {
        item.classList.add("continued");
        previous.item.after(item);
      } else {
        this.#list.prepend(item);
      }
      this.#shown.push({ transaction: change.transaction, item });
    }
    while (this.#shown.length > CHANGES_MAX) this.#shown.shift()?.item.remove();
    this.#shown[0].item.classList.remove("continued");
    this.#list.hidden = false;
    this.#waiting.hidden = true;
    const shown = this.#count > CHANGES_MAX ? `, the last ${CHANGES_MAX} shown` : "";
    this.#counter.textContent = formatCount(this.#count, "change") + shown;
  }
}

/**
 * Lets the user choose the tables to capture.
 * @param {string} database
 * @param {Schema} schema
 * @returns {Promise<string | null>} The value for the PRAGMA, or null if the user has cancelled.
 */
async function chooseTables(database, schema) {
  const tables = schema.tables.filter(({ isView }) => !isView);
  const boxes = tables.map((at) =>
    html("input", { type: "checkbox", value: at.name, checked: isCaptured(schema, at) }),
  );
  const chosen = () => boxes.filter((box) => box.checked).map((box) => box.value);
  const onchange = () => {
    list.hidden = all.checked;
    all.setCustomValidity(all.checked || chosen().length > 0 ? "" : "Choose at least one table.");
  };
  const all = html("input", { type: "checkbox", checked: !schema.capture?.tables, onchange });
  const labels = boxes.map((box) => html("label", "check", box, visibleName(box.value)));
  const list = html("div", { class: "choices", onchange }, ...labels);
  onchange();
  const text = `Commits in ${database} will also store the old and new values of the rows that they
    change in these tables. This takes time and space.`;
  const content = [html("p", "", text), html("label", "check", all, "All tables, also new ones")];
  const buttons = { accept: schema.capture ? "Save" : "Turn on", kind: "primary" };
  if (!(await showDialog("Capture changes", [...content, list], buttons))) return null;
  return quoteText(all.checked ? "*" : chosen().map(quoteName).join(", "));
}

/** @param {string} database */
async function confirmOff(database) {
  const text = `This deletes the retained changes of ${database}, and stops all of its consumers.`;
  const isAccepted = await showDialog("Turn capture off?", [html("p", "", text)], {
    accept: "Turn off",
  });
  return isAccepted ? "OFF" : null;
}

/**
 * @param {Context} context
 * @returns {View}
 */
export function changesView(context) {
  const { database } = context;
  const element = html("div", "stack changes", loading());
  let shown = new AbortController();
  /** @param {string | null} setting */
  const configure = async (setting) => {
    if (setting === null) return;
    try {
      const { error } = await runWriting(database, [`PRAGMA capture_changes = ${setting}`]);
      if (error) throw new Error(error.message);
    } catch (error) {
      await showError("Capture was not changed", error);
      return;
    }
    await load();
    element.querySelector("button")?.focus();
  };
  /** @type {(schema: Schema, signal: AbortSignal) => HTMLElement[]} */
  const contentOf = (schema, signal) => {
    const choose = async () => configure(await chooseTables(database, schema));
    if (!schema.capture) {
      const text = `Turn it on to see each insert, update and delete in ${database} as it commits.`;
      const turnOn = button("Turn on capture", choose, { kind: "primary" });
      return [emptyState("changes", "Capture is off", text, turnOn)];
    }
    if (schema.capture.error) return [errorNotice(schema.capture.error)];
    const scope = shorten(schema.capture.tables?.map(visibleName).join(", ") ?? "all tables", 200);
    const turnOff = button("Turn off", async () => configure(await confirmOff(database)));
    const settings = html(
      "div",
      "section-title",
      html("p", "", "Capturing ", html("strong", "", scope)),
      html("div", "actions", button("Choose tables", choose), turnOff),
    );
    const tables = schema.tables.filter((at) => isCaptured(schema, at)).map(({ name }) => name);
    return [settings, new Feed({ ...context, signal }, tables, load).element];
  };
  const load = async () => {
    shown.abort();
    shown = new AbortController();
    const signal = AbortSignal.any([context.signal, shown.signal]);
    try {
      const schema = await readSchema(database, signal);
      if (!signal.aborted) fill(element, ...contentOf(schema, signal));
    } catch (error) {
      if (!signal.aborted) fill(element, errorNotice(error));
    }
  };
  load();
  return { element };
}
