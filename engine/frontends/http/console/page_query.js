// Reads a page of a table. The node shortens long values, so that their size does not matter.

import { read } from "./sql.js";
import { quoteName } from "./syntax.js";
import { EXCERPT_LENGTH_MAX, Excerpt } from "./values.js";

/**
 * @import { Order } from "./grid.js"
 * @import { Cell, Value } from "./values.js"
 * @typedef {{database: string, table: string, where: string}} Source `where` is SQL, or empty.
 */

/** A longer value arrives as its type, its size and its start, padded to be longer than this. */
const WHOLE_BYTES_MAX = 256;
const HEADER_LENGTH = "blob ".length + WHOLE_BYTES_MAX;
const START_LENGTH = 100;

/**
 * One expression for each column, since a table may have as many columns as a result.
 * @param {string} column
 * @param {number} length
 */
function shortened(column, length) {
  const header = `printf('%s %-${WHOLE_BYTES_MAX}d', typeof(${column}), octet_length(${column}))`;
  // On TEXT, `substr` would stop at a NUL. A character has at most 4 bytes.
  const blob = `hex(substr(${column}, 1, ${length}))`;
  const start = `CAST(substr(CAST(${column} AS BLOB), 1, ${4 * length}) AS TEXT)`;
  const text = `${header} || iif(typeof(${column}) = 'blob', ${blob}, ${start})`;
  return `iif(octet_length(${column}) > ${WHOLE_BYTES_MAX}, ${text}, ${column})`;
}

/**
 * @param {Value} value A result of `shortened`.
 * @returns {Cell}
 */
function decodeCell(value) {
  const isLong = typeof value === "string" || value instanceof Uint8Array;
  if (!isLong || value.length <= WHOLE_BYTES_MAX) return value;
  // TEXT that is not UTF-8 arrives as a BLOB.
  const text = typeof value === "string" ? value : new TextDecoder().decode(value);
  const [[type, bytes], start] = [text.split(" ", 2), text.slice(HEADER_LENGTH)];
  if (type !== "blob") return new Excerpt(start, Number(bytes));
  const blob = Uint8Array.from(start.match(/../g) ?? [], (digits) => parseInt(digits, 16));
  return new Excerpt(blob, Number(bytes));
}

/**
 * The line break ends a comment in the condition.
 * @param {Source} source
 */
function fromClause({ table, where }) {
  return `FROM ${quoteName(table)} ${where && `WHERE (${where}\n)`}`;
}

/**
 * Also checks the condition, which may come from a link. Only a single expression is valid both
 * without parentheses, where it can close none, and within them, where it can add no clause.
 * @param {Source} source
 * @param {AbortSignal} signal
 */
async function readColumns(source, signal) {
  const { database, table, where } = source;
  const bare = where ? [`SELECT 1 FROM ${quoteName(table)} WHERE ${where}\nLIMIT 0`] : [];
  const queries = [...bare, `SELECT * ${fromClause(source)} LIMIT 0`];
  return (await read(database, queries, signal, 0))[bare.length].columns;
}

/**
 * @param {Source} source One that `readPage` has accepted.
 * @param {AbortSignal} signal
 */
export async function countRows(source, signal) {
  const query = `SELECT count(*) ${fromClause(source)}`;
  const [{ rows }] = await read(source.database, [query], signal, 1);
  return Number(rows[0][0]);
}

/**
 * @param {Source} source
 * @param {{order: Order | null, offset: number, count: number}} range
 * @param {AbortSignal} signal
 */
export async function readPage(source, { order, offset, count }, signal) {
  const [{ database, table }, from] = [source, fromClause(source)];
  const columns = await readColumns(source, signal);
  const names = columns.map(({ name }) => `${quoteName(table)}.${quoteName(name)}`);
  const key = names[columns.findIndex(({ name }) => name === order?.column)];
  const sorted = key ? `ORDER BY ${key} ${order?.isDescending ? "DESC" : ""}` : "";
  /**
   * It always selects all columns, since fewer could use an index with another order.
   * @type {(limit: string, long?: number) => Promise<Cell[][]>}
   */
  const select = async (limit, long) => {
    const list = names.map((name, index) =>
      shortened(name, index === long ? EXCERPT_LENGTH_MAX + 1 : START_LENGTH),
    );
    const query = `SELECT ${list} ${from} ${sorted} ${limit}`;
    const [{ rows }] = await read(database, [query], signal, count);
    return rows.map((row) => row.map(decodeCell));
  };
  const rows = await select(`LIMIT ${count} OFFSET ${offset}`);
  rows.forEach((row, number) => {
    row.forEach((cell, index) => {
      if (!(cell instanceof Excerpt)) return;
      cell.extend = async () => {
        const [again] = await select(`LIMIT 1 OFFSET ${offset + number}`, index);
        if (again?.every((other, at) => isSameCell(row[at], other))) return again[index];
        throw new Error("the row has changed: reload the rows");
      };
    });
  });
  return { columns, rows };
}

/** @type {(one: Cell, other: Cell) => boolean} */
function isSameCell(one, other) {
  /** @param {Cell} cell */
  const summary = (cell) =>
    cell instanceof Excerpt ? `${cell.bytes} ${cell.start.slice(0, START_LENGTH)}` : String(cell);
  return summary(one) === summary(other);
}
