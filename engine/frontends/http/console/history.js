// The SQL that the editor has run. It can contain secrets, so it lasts only as long as the tab.

import { fill, html } from "./dom.js";
import { formatClock, shorten } from "./format.js";
import { splitStatements } from "./syntax.js";
import { button, card } from "./widgets.js";

/** @typedef {{sql: string, database: string, time: number}} Entry */

const ENTRIES_MAX = 50;
const SQL_LENGTH_MAX = 20_000;

let storageKey = "";

/** @param {string} user */
export function selectHistory(user) {
  storageKey = `ringlite.history.${user}`;
}

/** @returns {Entry[]} */
function load() {
  try {
    return JSON.parse(sessionStorage.getItem(storageKey) ?? "[]");
  } catch {
    return [];
  }
}

/** @param {Entry[]} entries */
function store(entries) {
  try {
    sessionStorage.setItem(storageKey, JSON.stringify(entries));
  } catch {
    // If storage is blocked or full, the history lasts until the page is reloaded.
  }
}

export function clearHistory() {
  store([]);
}

/** @param {(sql: string, database: string) => void} onchoose */
export function historyCard(onchoose) {
  const list = html("div", "entries");
  let entries = load();
  /** @param {Entry} entry */
  const item = ({ sql, database, time }) => {
    const label = [html("code", "", shorten(splitStatements(sql).join("; "), 200))];
    label.push(html("small", "", `${formatClock(time)} · ${database}`));
    return html("button", { type: "button", onclick: () => onchoose(sql, database) }, ...label);
  };
  /** @param {Entry[]} changed */
  const show = (changed) => {
    entries = changed;
    store(entries);
    const none = entries.length === 0 && html("p", "no-rows", "No statements yet");
    fill(list, ...entries.map(item), none);
  };
  /** @type {(sql: string, database: string) => void} */
  const add = (sql, database) => {
    if (sql.length > SQL_LENGTH_MAX) return;
    const others = entries.filter((entry) => entry.sql !== sql || entry.database !== database);
    show([{ sql, database, time: Date.now() }, ...others].slice(0, ENTRIES_MAX));
  };
  show(entries);
  const clear = button("Clear", () => show([]), { kind: "quiet" });
  const element = card("History", clear, list);
  element.classList.add("history");
  return { element, add };
}
