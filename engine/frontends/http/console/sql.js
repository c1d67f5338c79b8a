// Runs SQL. It uses Hrana, because rqlite's format does not preserve the types of values.

import { request } from "./api.js";
import { monitor } from "./monitor.js";
import { decodeBase64 } from "./values.js";

/**
 * @import { Rows, Value } from "./values.js"
 * @typedef {Rows & {sql: string, changes: number, time_us: number}} Result
 *
 * @typedef {object} Outcome A script stops at its first error.
 * @property {Result[]} results
 * @property {{message: string, code: string} | null} error
 * @property {boolean} [isRolledBack] Whether the script has left a transaction open.
 */

/** Within a read-only transaction, these statements fail, end it, or may have no effect. */
const CONTROL =
  /^(?:(?:BEGIN|COMMIT|END|ROLLBACK|SAVEPOINT|RELEASE|ATTACH|DETACH)\b|PRAGMA\b.*=)/is;

/**
 * @param {{type: string, value?: any, base64?: string}} value
 * @returns {Value}
 */
function decodeValue({ type, value, base64 }) {
  if (type === "integer") return BigInt(value);
  if (type === "float") return value ?? NaN;
  return type === "blob" ? decodeBase64(base64 ?? "") : (value ?? null);
}

/**
 * @param {string} sql
 * @param {any} result
 * @returns {Result}
 */
function decodeResult(sql, result) {
  /** @type {{cols: {name: string, decltype: string | null}[], rows: any[][]}} */
  const { cols, rows } = result;
  return {
    sql,
    columns: cols.map(({ name, decltype }) => ({ name, type: decltype })),
    rows: rows.map((row) => row.map(decodeValue)),
    changes: result.affected_row_count,
    time_us: result.query_duration_ms * 1_000,
  };
}

/**
 * Sends requests in a new stream, and closes it.
 * @param {string} database
 * @param {object[]} requests
 * @param {AbortSignal} [signal]
 * @returns {Promise<any[]>}
 */
async function pipeline(database, requests, signal) {
  // Any request would create a missing database.
  if (!(await monitor.hasDatabase(database))) {
    throw new Error(`the database ${database} does not exist`);
  }
  const path = `/hrana/${encodeURIComponent(database)}/v3/pipeline`;
  const body = { requests: [...requests, { type: "close" }] };
  return (await (await request(path, { method: "POST", body, signal })).json()).results;
}

/**
 * Runs statements in one session, up to the first error.
 * @param {string} database
 * @param {string[]} statements
 * @param {object[]} guards Further conditions for each statement after the first.
 * @param {AbortSignal} [signal]
 * @returns {Promise<Outcome>}
 */
async function runBatch(database, statements, guards, signal) {
  const steps = statements.map((sql, index) => {
    const conds = [{ type: "ok", step: index - 1 }, ...guards];
    return { stmt: { sql }, condition: index > 0 ? { type: "and", conds } : undefined };
  });
  const requests = [{ type: "batch", batch: { steps } }, { type: "get_autocommit" }];
  const [batch, state] = await pipeline(database, requests, signal);
  if (batch.error) return { results: [], error: batch.error };
  /** @type {{step_results: unknown[], step_errors: Outcome["error"][]}} */
  const { step_results, step_errors } = batch.response.result;
  return {
    results: step_results.filter(Boolean).map((at, index) => decodeResult(statements[index], at)),
    error: step_errors.find(Boolean) ?? null,
    isRolledBack: state.response?.is_autocommit === false,
  };
}

/**
 * Hrana sends both infinities as null, so this reads their signs in rqlite's format.
 * @param {string} database
 * @param {Result} result
 * @param {AbortSignal} [signal]
 */
async function resolveInfinities(database, { sql, rows }, signal) {
  if (!rows.some((row) => row.some(Number.isNaN))) return;
  const path = `/db/query?${new URLSearchParams({ database })}`;
  const response = await request(path, { method: "POST", body: [sql], signal });
  const values = (await response.json()).results[0]?.values;
  rows.forEach((row, rowIndex) => {
    row.forEach((value, index) => {
      const signed = values?.[rowIndex]?.[index];
      if (Number.isNaN(value) && Math.abs(signed) === Infinity) row[index] = signed;
    });
  });
}

/**
 * Runs statements in a transaction in which the node rejects all writes.
 * @param {string} database
 * @param {string[]} statements
 * @param {AbortSignal} [signal]
 * @returns {Promise<Outcome | null>} Null if they need `runWriting`. Nothing has changed then.
 */
export async function runReadOnly(database, statements, signal) {
  if (statements.some((sql) => CONTROL.test(sql))) return null;
  const inTransaction = { type: "not", cond: { type: "is_autocommit" } };
  const all = ["BEGIN READONLY", ...statements];
  const { results, error } = await runBatch(database, all, [inTransaction], signal);
  if (error?.code === "SQLITE_READONLY") return null;
  for (const result of results) await resolveInfinities(database, result, signal);
  return { results: results.slice(1), error };
}

/**
 * Runs statements that may write.
 * @param {string} database
 * @param {string[]} statements
 * @param {AbortSignal} [signal]
 * @returns {Promise<Outcome>}
 */
export async function runWriting(database, statements, signal) {
  const [sql] = statements;
  if (statements.length > 1 || CONTROL.test(sql)) return runBatch(database, statements, [], signal);
  // In this form, the node completes a write exactly once across a failover.
  const [{ response, error }] = await pipeline(
    database,
    [{ type: "execute", stmt: { sql } }],
    signal,
  );
  return { results: error ? [] : [decodeResult(sql, response.result)], error: error ?? null };
}

/**
 * Runs queries on one snapshot, and throws if one fails.
 * @param {string} database
 * @param {string[]} queries
 * @param {AbortSignal} [signal]
 */
export async function read(database, queries, signal) {
  const outcome = await runReadOnly(database, queries, signal);
  if (!outcome || outcome.error) throw new Error(outcome?.error?.message ?? "not a query");
  return outcome.results;
}

/**
 * Creates a database, unless it exists.
 * @param {string} database
 */
export async function createDatabase(database) {
  const path = `/db/request?${new URLSearchParams({ database })}`;
  const response = await request(path, { method: "POST", body: ["SELECT 1"] });
  const [{ error }] = (await response.json()).results;
  if (error) throw new Error(error);
  await monitor.refresh();
}
