// Runs SQL. It uses Hrana, because rqlite's format does not preserve the types of values.

import { request } from "./api.js";
import { decodeBase64 } from "./values.js";

/**
 * @import { Rows, Value } from "./values.js"
 * @typedef {Rows & {sql: string, changes: number, time_us: number, hasMore: boolean}} Result
 *
 * @typedef {object} Options
 * @property {AbortSignal} [signal]
 * @property {number} [rowsMax] The node stops each query after this many rows.
 * @property {string} [timeout] How long the node waits for a leader.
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
 * @param {{type: string, value?: any, sign?: number, base64?: string}} value
 * @returns {Value}
 */
function decodeValue({ type, value, sign, base64 }) {
  if (type === "integer") return BigInt(value);
  if (type === "float") return value ?? (sign ?? NaN) * Infinity;
  return type === "blob" ? decodeBase64(base64 ?? "") : (value ?? null);
}

/**
 * @param {string} sql
 * @param {any} result
 * @param {Options} options
 * @returns {Result}
 */
function decodeResult(sql, result, { rowsMax = Infinity }) {
  /** @type {{cols: {name: string, decltype: string | null}[], rows: any[][]}} */
  const { cols, rows } = result;
  const changes = result.affected_row_count;
  // The rows of a write cannot be read again, so they have no limit.
  const hasMore = changes === 0 && rows.splice(rowsMax).length > 0;
  return {
    sql,
    columns: cols.map(({ name, decltype }) => ({ name, type: decltype })),
    rows: rows.map((row) => row.map(decodeValue)),
    changes,
    time_us: result.query_duration_ms * 1_000,
    hasMore,
  };
}

/**
 * Sends requests in a new stream, and closes it.
 * @param {string} database
 * @param {object[]} requests
 * @param {Options} options
 * @returns {Promise<any[]>}
 */
async function pipeline(database, requests, { signal, rowsMax = Infinity, timeout }) {
  const query = new URLSearchParams(timeout ? { timeout } : {});
  // The extra row shows whether there are more.
  if (rowsMax < Infinity) query.set("max_rows", String(rowsMax + 1));
  const path = `/hrana/${encodeURIComponent(database)}/v3/pipeline?${query}`;
  const body = { requests: [...requests, { type: "close" }] };
  return (await (await request(path, { method: "POST", body, signal })).json()).results;
}

/**
 * Runs statements in one session, up to the first error.
 * @param {string} database
 * @param {string[]} statements
 * @param {object[]} guards Further conditions for each statement after the first.
 * @param {Options} options
 * @returns {Promise<Outcome>}
 */
async function runBatch(database, statements, guards, options) {
  const steps = statements.map((sql, index) => {
    const conds = [{ type: "ok", step: index - 1 }, ...guards];
    return { stmt: { sql }, condition: index > 0 ? { type: "and", conds } : undefined };
  });
  const requests = [{ type: "batch", batch: { steps } }, { type: "get_autocommit" }];
  const [batch, state] = await pipeline(database, requests, options);
  if (batch.error) return { results: [], error: batch.error };
  /** @type {{step_results: unknown[], step_errors: Outcome["error"][]}} */
  const { step_results, step_errors } = batch.response.result;
  const results = step_results.filter(Boolean);
  return {
    results: results.map((at, index) => decodeResult(statements[index], at, options)),
    error: step_errors.find(Boolean) ?? null,
    isRolledBack: state.response?.is_autocommit === false,
  };
}

/**
 * Runs statements in a transaction in which the node rejects all writes.
 * @param {string} database
 * @param {string[]} statements
 * @param {Options} options
 * @returns {Promise<Outcome | null>} Null if they need `runWriting`. Nothing has changed then.
 */
export async function runReadOnly(database, statements, options) {
  if (statements.some((sql) => CONTROL.test(sql))) return null;
  const inTransaction = { type: "not", cond: { type: "is_autocommit" } };
  const all = ["BEGIN READONLY", ...statements];
  const { results, error } = await runBatch(database, all, [inTransaction], options);
  return error?.code === "SQLITE_READONLY" ? null : { results: results.slice(1), error };
}

/**
 * Runs statements that may write.
 * @param {string} database
 * @param {string[]} statements
 * @param {Options} options
 * @returns {Promise<Outcome>}
 */
export async function runWriting(database, statements, options = {}) {
  const [sql] = statements;
  const needsBatch = statements.length > 1 || CONTROL.test(sql);
  if (needsBatch) return runBatch(database, statements, [], options);
  // In this form, the node completes a write exactly once across a failover.
  const execute = { type: "execute", stmt: { sql } };
  const [{ response, error = null }] = await pipeline(database, [execute], options);
  return { results: error ? [] : [decodeResult(sql, response.result, options)], error };
}

/**
 * Runs the queries of a view on one snapshot, and throws if one fails.
 * @param {string} database
 * @param {string[]} queries
 * @param {AbortSignal} [signal]
 * @param {number} [rowsMax]
 */
export async function read(database, queries, signal, rowsMax) {
  // A view can retry, so it reports a lost quorum early.
  const outcome = await runReadOnly(database, queries, { signal, rowsMax, timeout: "2s" });
  if (!outcome || outcome.error) throw new Error(outcome?.error?.message ?? "not a query");
  return outcome.results;
}
