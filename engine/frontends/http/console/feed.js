// The most recent changes of a database, with the newest transaction first.

import { changeItem } from "./change_item.js";
import { fill, html, patch } from "./dom.js";
import { formatCount, shorten } from "./format.js";
import { icon } from "./icons.js";
import { parameter, setParameters } from "./routes.js";
import { follow } from "./stream.js";
import { visibleName } from "./syntax.js";
import { button, emptyState, errorNotice, segmented } from "./widgets.js";

/**
 * @import { Change } from "./stream.js"
 * @typedef {{table: string, transaction: string, item: HTMLElement}} Entry
 */

const CHANGES_MAX = 200;
const RENDER_INTERVAL_MS = 250;

/** @type {[string, string][]} */
const STARTS = [
  ["From now", "now"],
  ["From the start", "oldest"],
];

export class Feed {
  #database;
  #replace = () => {};
  #position;
  /** @type {AbortSignal | null} That of the view which shows it. */
  #view = null;
  /** @type {AbortController | null} Null while paused. */
  #connection = new AbortController();
  /** @type {Change[]} Received but not yet rendered. */
  #pending = [];
  /** @type {Entry[]} Also those of other tables, with the oldest first. */
  #entries = [];
  /** @type {Map<string, number>} By table. */
  #counts = new Map();
  /** @type {string | null} The table for which the list was built, or null for all. */
  #table = null;
  #state = html("span", { role: "status" });
  #counter = html("span", "hint");
  #problem = html("div");
  #list = html("ol", { class: "feed", tabindex: "0", "aria-label": "Changes" });
  #waiting = emptyState("changes", "Waiting for changes", "Rows appear here when they commit.");
  #toggle = button("", () => (this.#connection ? this.#pause("Paused") : this.#connect()));
  #filter = html("select", {
    "aria-label": "Table",
    onchange: ({ target }) => {
      setParameters({ table: JSON.parse(target.value) });
      this.#rebuild();
    },
  });

  /**
   * @param {string} database
   * @param {string} from One of `STARTS`.
   */
  constructor(database, from) {
    this.#database = database;
    this.#position = { from, cursor: "" };
    const start = segmented("Start of the stream", STARTS, from, (other) => this.#restart(other));
    const controls = html("div", "actions", this.#filter, start, this.#toggle);
    const header = html("header", "", this.#state, this.#counter, controls);
    const content = [this.#problem, this.#waiting, this.#list];
    this.element = html("section", "card feed-card", header, ...content);
  }

  /**
   * Follows the stream while a view shows it. In a later view, it continues without a gap.
   * @param {AbortSignal} view
   * @param {string[]} tables The captured ones.
   * @param {() => void} replace Replaces this feed with a new one.
   */
  show(view, tables, replace) {
    this.#replace = replace;
    const selected = parameter("table");
    const options = [...new Set([null, ...tables, selected])].map((name) => {
      const value = JSON.stringify(name);
      const label = name === null ? "All tables" : shorten(visibleName(name), 40);
      return html("option", { value, "data-key": value }, label);
    });
    patch(this.#filter, ...options);
    this.#filter.value = JSON.stringify(selected);
    if (view === this.#view) return;
    this.#view = view;
    this.#rebuild();
    const resume = () => this.#connection && this.#connect();
    document.addEventListener("visibilitychange", resume, { signal: view });
    resume();
  }

  /** Disconnects for good. */
  close() {
    this.#pause("Stopped");
  }

  /** @param {string} from */
  #restart(from) {
    this.#position = { from, cursor: "" };
    [this.#pending, this.#entries] = [[], []];
    this.#counts.clear();
    this.#rebuild();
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
    this.#connection?.abort();
    this.#connection = new AbortController();
    const signal = AbortSignal.any([this.#view ?? AbortSignal.abort(), this.#connection.signal]);
    this.#showState("Connecting");
    // A browser opens only six connections to a node, for all of its tabs together.
    if (document.hidden) return;
    fill(this.#problem);
    /** @param {Change[]} changes */
    const onchanges = (changes) => {
      if (this.#pending.length === 0) setTimeout(() => this.#render(), RENDER_INTERVAL_MS);
      for (const { table } of changes) this.#counts.set(table, (this.#counts.get(table) ?? 0) + 1);
      this.#pending = this.#newest(this.#pending.concat(changes));
    };
    /** @param {boolean} isUp */
    const onconnection = (isUp) =>
      isUp ? this.#showState("Live", "good") : this.#showState("Reconnecting", "warning");
    try {
      await follow(this.#database, this.#position, { onchanges, onconnection }, signal);
    } catch (error) {
      if (signal.aborted) return;
      this.#pause("Stopped", "bad");
      const restart = button("Restart from now", () => this.#replace());
      fill(this.#problem, html("div", "problem", errorNotice(error), restart));
      this.#showCount();
    }
  }

  /** @type {(change: {table: string}) => boolean} */
  #isWanted = ({ table }) => table === (this.#table ?? table);

  /**
   * Other tables have a limit of their own, so that they cannot displace the selected one.
   * @template {{table: string}} Item
   * @param {Item[]} all
   */
  #newest(all) {
    const wanted = all.filter(this.#isWanted).slice(-CHANGES_MAX);
    const others = all.filter((item) => !this.#isWanted(item)).slice(-CHANGES_MAX);
    const kept = new Set([...wanted, ...others]);
    return all.filter((item) => kept.has(item));
  }

  #rebuild() {
    this.#table = parameter("table");
    fill(this.#list);
    this.#render();
  }

  #render() {
    const added = this.#pending.splice(0).map((change) => {
      return { table: change.table, transaction: change.transaction, item: changeItem(change) };
    });
    const kept = new Set(this.#newest([...this.#entries, ...added]));
    for (const entry of this.#entries) if (!kept.has(entry)) entry.item.remove();
    this.#entries = [...kept];
    this.#entries.filter(this.#isWanted).forEach(({ transaction, item }, index, shown) => {
      const continues = shown[index - 1]?.transaction === transaction;
      item.classList.toggle("continued", continues);
      if (item.parentNode) return;
      if (continues) shown[index - 1].item.after(item);
      else this.#list.prepend(item);
    });
    this.#showCount();
  }

  #showCount() {
    const counts = [...this.#counts].filter(([table]) => this.#isWanted({ table }));
    const count = counts.reduce((sum, [, ofTable]) => sum + ofTable, 0);
    const shown = this.#list.childElementCount;
    const limit = shown < count ? `, the last ${shown} shown` : "";
    this.#counter.textContent = count > 0 ? formatCount(count, "change") + limit : "";
    this.#list.hidden = shown === 0;
    this.#waiting.hidden = shown > 0 || this.#problem.hasChildNodes();
  }
}
