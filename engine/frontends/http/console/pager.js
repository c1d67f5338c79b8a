// The position within a long list, and the controls that change it.

import { html } from "./dom.js";
import { formatCount, formatNumber } from "./format.js";
import { iconButton, setEnabled } from "./widgets.js";

export const PAGE_ROWS = 50;

/** @param {number} total The number of rows. */
export function lastPage(total) {
  return Math.max(Math.ceil(total / PAGE_ROWS), 1);
}

/**
 * @param {string} noun What a row is, in the singular.
 * @param {(page: number) => void} onpage Pages count from 1.
 */
export function pager(noun, onpage) {
  // `wanted` is ahead of the rows while they load, so that no click is lost.
  let [wanted, last] = [1, 1];
  /** @param {number} page */
  const go = (page) => {
    const [before, valid] = [wanted, Number.isSafeInteger(page) ? page : wanted];
    wanted = Math.min(Math.max(valid, 1), last);
    number.value = String(wanted);
    if (wanted !== before) onpage(wanted);
  };
  /** @type {() => void} */
  const onchange = () => go(number.valueAsNumber);
  const number = html("input", { type: "number", min: "1", "aria-label": "Page", onchange });
  const back = [
    iconButton("first", "First page", () => go(1)),
    iconButton("previous", "Previous page", () => go(wanted - 1)),
  ];
  const next = iconButton("next", "Next page", () => go(wanted + 1));
  const end = iconButton("last", "Last page", () => go(last));
  const position = html("span", { class: "position", role: "status" });
  const controls = html("div", "", ...back, number, next, end);
  /** @type {(page: number, count: number, total: number | null) => void} */
  const show = (page, count, total) => {
    if (page !== wanted || document.activeElement !== number) number.value = String(page);
    [wanted, last] = [page, total === null ? Infinity : lastPage(total)];
    const offset = (page - 1) * PAGE_ROWS;
    const range = `${formatNumber(offset + 1)}–${formatNumber(offset + count)}`;
    const ofTotal = total === null ? "" : ` of ${formatCount(total, noun)}`;
    position.textContent = last === 1 ? formatCount(count, noun) : range + ofTotal;
    controls.hidden = last === 1;
    back.forEach((control) => setEnabled(control, page > 1));
    setEnabled(next, page < last);
    setEnabled(end, page < last && total !== null);
  };
  /**
   * Shows the position within rows that are all in memory, and returns those of the page.
   * @template Row
   * @param {Row[]} rows
   * @param {number} page
   */
  const slice = (rows, page) => {
    page = Math.min(page, lastPage(rows.length));
    const shown = rows.slice((page - 1) * PAGE_ROWS, page * PAGE_ROWS);
    show(page, shown.length, rows.length);
    return shown;
  };
  /** @param {number} page The one that is loading, from which the next click counts. */
  const expect = (page) => {
    wanted = page;
  };
  return { element: html("div", "pager", position, controls), show, slice, expect };
}
