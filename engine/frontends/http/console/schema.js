// The tables of a database, and whether their changes are captured.

import { RequestError } from "./api.js";
import { html, patch } from "./dom.js";
import { compareNames, messageOf } from "./format.js";
import { POLL_TIMEOUT_MS, monitor } from "./monitor.js";
import { read } from "./sql.js";
import { errorNotice } from "./widgets.js";

/**
 * @typedef {{name: string, type: string}} Table Its type is table, view, virtual or shadow.
 *
 * @typedef {object} Capture
 * @property {string[] | null} tables Null for all, and unknown if there is an error.
 * @property {number} [nonce] It changes when capture is turned off and on.
 * @property {string} [row] The stored text of these settings.
 * @property {string} [error]
 *
 * @typedef {object} Schema
 * @property {bigint} version It also changes with the capture settings.
 * @property {Table[]} tables
 * @property {Capture | null} capture Null if it is off.
 */

export const CHANGES_TABLE = "_ringlite_changes";
export const SETTINGS_QUERY = `SELECT CAST(data AS TEXT) FROM ${CHANGES_TABLE} WHERE id = 0`;
const VERSION = "PRAGMA schema_version";

/**
 * @param {string} database
 * @param {AbortSignal} [signal]
 * @returns {Promise<Schema>}
 */
export async function readSchema(database, signal) {
  // A query of `pragma_table_list` would need the permission `read`.
  const [versions, { rows }] = await read(database, [VERSION, "PRAGMA main.table_list"], signal);
  const version = BigInt(String(versions.rows[0][0]));
  const all = rows
    .map(([, name, type]) => ({ name: String(name), type: String(type) }))
    .filter(({ name }) => !/^sqlite_/i.test(name))
    .sort((one, other) => compareNames(one.name, other.name));
  const tables = all.filter(({ name }) => name !== CHANGES_TABLE);
  if (tables.length === all.length) return { version, tables, capture: null };
  try {
    const [result] = await read(database, [SETTINGS_QUERY], signal);
    const row = String(result.rows[0][0]);
    return { version, tables, capture: { ...JSON.parse(row), row } };
  } catch (error) {
    if (signal?.aborted || error instanceof RequestError) throw error;
    // A user without `read` may still see the schema.
    return { version, tables, capture: { tables: [], error: messageOf(error) } };
  }
}

/**
 * Reports the schema now, and after each change, failure or pause, until the signal is aborted.
 * @param {string} database
 * @param {AbortSignal} signal
 * @param {(schema: Schema) => void} onschema
 * @returns `problem` shows the current failure, and `check` queues a check for a change.
 */
export function watchSchema(database, signal, onschema) {
  const problem = html("div", "stack");
  /** @type {bigint | null} */
  let version = null;
  const isCurrent = async () => (await read(database, [VERSION], signal))[0].rows[0][0] === version;
  // While the tab does not poll, a new database with the same name may reach the same version.
  let comparedAt = 0;
  document.addEventListener("visibilitychange", () => (comparedAt = 0), { signal });
  const compare = async () => {
    if (Date.now() - comparedAt > POLL_TIMEOUT_MS) version = null;
    comparedAt = Date.now();
    try {
      if (version !== null && (await isCurrent())) return;
      const schema = await readSchema(database, signal);
      signal.throwIfAborted();
      version = schema.version;
      patch(problem);
      onschema(schema);
    } catch (error) {
      version = null;
      patch(problem, errorNotice(error));
    }
  };
  let latest = Promise.resolve();
  const check = () => (latest = latest.then(compare));
  monitor.repeat(check, signal);
  return { problem, check };
}

/** @param {Table} table */
export function canCapture({ type }) {
  return type === "table";
}

/**
 * @param {Schema} schema
 * @param {Table} table
 */
export function isCaptured({ capture }, table) {
  if (!capture || !canCapture(table)) return false;
  return capture.tables?.some((other) => folded(other) === folded(table.name)) ?? true;
}

/** @param {string} name SQLite ignores the case of ASCII letters only. */
function folded(name) {
  return name.replace(/[A-Z]/g, (letter) => letter.toLowerCase());
}

/**
 * It includes listed tables that do not exist at the moment, as during a rebuild.
 * @param {Schema} schema
 */
export function capturedNames(schema) {
  const names = schema.tables.filter((table) => isCaptured(schema, table)).map(({ name }) => name);
  const existing = names.map(folded);
  const absent = schema.capture?.tables?.filter((name) => !existing.includes(folded(name)));
  return [...names, ...(absent ?? [])];
}
