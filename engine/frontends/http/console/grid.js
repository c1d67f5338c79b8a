// Tables of values, with sorting and export.

import { html } from "./dom.js";
import { formatBytes, shorten } from "./format.js";
import { icon } from "./icons.js";
import { EXCERPT_LENGTH_MAX, Excerpt, textOf, toCsv, toJson, typeOf } from "./values.js";
import { button, showDialog, showError, table } from "./widgets.js";

/**
 * @import { Cell, Column, Rows, Value } from "./values.js"
 * @typedef {{column: string, isDescending: boolean}} Order
 * @typedef {{order: Order | null, onsort: (column: string) => void}} Sorting
 */

const CELL_LENGTH_MAX = 60;
const SIZE_SHOWN_BYTES_MIN = 1024;

/**
 * The start of a value's text.
 * @param {Value} value
 * @param {number} lengthMax
 */
function startOf(value, lengthMax) {
  const start = value instanceof Uint8Array ? value.subarray(0, lengthMax) : value;
  return shorten(textOf(start), lengthMax);
}

/**
 * @param {string} column
 * @param {Excerpt} excerpt
 */
async function showValue(column, excerpt) {
  try {
    const longer = await excerpt.extend?.();
    const { start, bytes } = longer instanceof Excerpt ? longer : excerpt;
    const size = `${typeOf(start).toUpperCase()}, ${formatBytes(bytes)}`;
    const text = html("pre", { class: "code", tabindex: "0" }, startOf(start, EXCERPT_LENGTH_MAX));
    await showDialog(column, [html("p", "", size), text], { dismiss: "Close" });
  } catch (error) {
    await showError("The value cannot be shown", error);
  }
}

/**
 * A button that shows more of a value. It holds only the excerpt in memory.
 * @param {string} column
 * @param {Excerpt} excerpt
 * @param {string} line
 */
function valueButton(column, excerpt, line) {
  const onclick = () => showValue(column, excerpt);
  const attributes = { type: "button", class: `value ${typeOf(excerpt)}`, onclick };
  const isLarge = excerpt.bytes >= SIZE_SHOWN_BYTES_MIN;
  const size = isLarge && html("small", "", formatBytes(excerpt.bytes));
  const label = isLarge ? shorten(line, CELL_LENGTH_MAX / 2) : line;
  return html("button", { ...attributes, title: "Show the value" }, size, label);
}

/**
 * A value on one line. If it does not fit, it is a button that shows more of it.
 * @param {string} column
 * @param {Cell} cell
 */
export function valueElement(column, cell) {
  const value = cell instanceof Excerpt ? cell.start : cell;
  const start = startOf(value, CELL_LENGTH_MAX);
  // Control characters are shown as their symbols, such as ␊.
  const line = start.replace(/[^ -\uffff]/g, (at) =>
    String.fromCharCode(0x2400 + at.charCodeAt(0)),
  );
  if (cell instanceof Excerpt) return valueButton(column, cell, line);
  const fits = line === start && start.length < CELL_LENGTH_MAX;
  if (fits) return html("span", `value ${typeOf(value)}`, line);
  return valueButton(column, Excerpt.of(value instanceof Uint8Array ? value : String(value)), line);
}

/**
 * @param {Column} column
 * @param {boolean} isNumeric
 * @param {Sorting} [sorting]
 */
function heading({ name, type }, isNumeric, sorting) {
  const label = [html("span", "", shorten(name, CELL_LENGTH_MAX)), type && html("small", "", type)];
  const attributes = { scope: "col", class: isNumeric && "numeric" };
  if (!sorting) return html("th", attributes, ...label);
  const order = sorting.order?.column === name ? sorting.order : null;
  const arrow = order && icon(order.isDescending ? "down" : "up");
  const onclick = () => sorting.onsort(name);
  const control = html("button", { type: "button", title: "Sort", onclick }, ...label, arrow);
  const direction = order ? (order.isDescending ? "descending" : "ascending") : undefined;
  return html("th", { ...attributes, "aria-sort": direction }, control);
}

/**
 * @param {{columns: Column[], rows: Cell[][]}} page
 * @param {Sorting} [sorting]
 */
export function grid({ columns, rows }, sorting) {
  const areNumeric = columns.map((_, index) => {
    const types = rows.map((row) => typeOf(row[index])).filter((type) => type !== "null");
    return types.length > 0 && types.every((type) => type === "integer" || type === "real");
  });
  const headings = columns.map((at, index) => heading(at, areNumeric[index], sorting));
  const cells = rows.map((row) =>
    row.map((value, index) =>
      html("td", areNumeric[index] ? "numeric" : "", valueElement(columns[index].name, value)),
    ),
  );
  return table("Rows", headings, cells, "grid");
}

/**
 * Buttons that download all rows of a result.
 * @param {string} name
 * @param {Rows} result
 */
export function exportButtons(name, result) {
  /** @type {(format: string, type: string, encode: (rows: Rows) => string) => HTMLElement} */
  const exportButton = (format, type, encode) => {
    const download = () => {
      const href = URL.createObjectURL(new Blob([encode(result)], { type }));
      html("a", { href, download: `${name}.${format.toLowerCase()}` }).click();
      setTimeout(() => URL.revokeObjectURL(href), 60_000);
    };
    const control = button(format, download, { icon: "download" });
    control.ariaLabel = `Export as ${format}`;
    return control;
  };
  return [exportButton("CSV", "text/csv", toCsv), exportButton("JSON", "application/json", toJson)];
}
