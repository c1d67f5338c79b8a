// The tables of a database, and whether their changes are captured.

import { messageOf } from "./format.js";
import { read } from "./sql.js";

/**
 * @typedef {{name: string, isView: boolean}} Table
 *
 * @typedef {object} Schema
 * @property {Table[]} tables
 * @property {{tables: string[] | null, error?: string} | null} capture Null if it is off. Its
 *   `tables` are null for all, and unknown if there is an `error`.
 */

const CHANGES_TABLE = "_ringlite_changes";

/**
 * @param {string} database
 * @param {AbortSignal} signal
 * @returns {Promise<Schema>}
 */
export async function readSchema(database, signal) {
  const list = `SELECT name, type FROM sqlite_schema
    WHERE type IN ('table', 'view') AND name NOT LIKE 'sqlite!_%' ESCAPE '!'
    ORDER BY name COLLATE NOCASE`;
  const [{ rows }] = await read(database, [list], signal);
  const all = rows.map(([name, type]) => ({ name: String(name), isView: type === "view" }));
  const tables = all.filter(({ name }) => name !== CHANGES_TABLE);
  if (tables.length === all.length) return { tables, capture: null };
  try {
    const settings = `SELECT CAST(data AS TEXT) FROM ${CHANGES_TABLE} WHERE id = 0`;
    const [result] = await read(database, [settings], signal);
    return { tables, capture: { tables: JSON.parse(String(result.rows[0][0])).tables } };
  } catch (error) {
    // A user without `read` may still see the schema.
    signal.throwIfAborted();
    return { tables, capture: { tables: [], error: messageOf(error) } };
  }
}

/**
 * @param {Schema} schema
 * @param {Table} table
 */
export function isCaptured({ capture }, { name, isView }) {
  if (!capture || isView) return false;
  /** @param {string} text SQLite ignores the case of ASCII letters only. */
  const folded = (text) => text.replace(/[A-Z]/g, (letter) => letter.toLowerCase());
  return capture.tables?.some((other) => folded(other) === folded(name)) ?? true;
}
