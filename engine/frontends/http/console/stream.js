// Reads the change stream of a database. EventSource cannot send a password, so this uses fetch.

import { RequestError, request, sleep } from "./api.js";
import { decodeBase64 } from "./values.js";

/**
 * @import { Value } from "./values.js"
 * @typedef {Map<string, Value>} Row
 *
 * @typedef {object} Change
 * @property {string} transaction
 * @property {number} time
 * @property {string} operation
 * @property {string} table
 * @property {Row} key
 * @property {Row} before
 * @property {Row} after
 * @property {string} [sql] For a schema change.
 *
 * @typedef {{type: string, id: string, data: string}} ServerEvent
 * @typedef {{from: string, cursor: string}} Position The cursor is empty before the first event.
 */

const RECONNECT_DELAY_MS = 1_000;

/** The node has ended the stream, and a retry would not help. */
class StreamFailure extends Error {}

/**
 * Parses JSON, with each number as `{number: "its text"}`, so that it keeps its digits and type.
 * @param {string} json
 */
function parseExactly(json) {
  // A pattern for whole strings would overflow the stack on a long one with many escapes.
  const tokens = /"|-?\d[\d.eE+-]*/g;
  let [marked, copied] = ["", 0];
  for (let token = tokens.exec(json); token; token = tokens.exec(json)) {
    if (token[0] === '"') {
      tokens.lastIndex = endOfString(json, tokens.lastIndex);
    } else {
      marked += `${json.slice(copied, token.index)}{"number":"${token[0]}"}`;
      copied = tokens.lastIndex;
    }
  }
  return JSON.parse(marked + json.slice(copied));
}

/**
 * The position after the quote that closes a string.
 * @param {string} json
 * @param {number} position Within the string.
 */
function endOfString(json, position) {
  while (position < json.length && json[position] !== '"') {
    position += json[position] === "\\" ? 2 : 1;
  }
  return position + 1;
}

/**
 * @param {Record<string, any> | null | undefined} fields
 * @returns {Row}
 */
function decodeRow(fields) {
  /** @type {(value: any) => Value} */
  const decode = (value) => {
    if (value === null || typeof value === "string") return value;
    if ("base64" in value) return decodeBase64(value.base64);
    return /[.eE]/.test(value.number) ? Number(value.number) : BigInt(value.number);
  };
  return new Map(Object.entries(fields ?? {}).map(([name, value]) => [name, decode(value)]));
}

/**
 * @param {string} data
 * @returns {Change[]}
 */
function decodeChanges(data) {
  const { transaction, time, changes } = parseExactly(data);
  return changes.map((/** @type {any} */ change) => {
    const key = decodeRow(change.key);
    return {
      transaction: transaction.number,
      time: Number(time.number),
      operation: change.op,
      table: change.table ?? "",
      key: key.size === 0 && change.rowid ? decodeRow({ rowid: change.rowid }) : key,
      before: decodeRow(change.old),
      after: decodeRow(change.new),
      sql: change.sql,
    };
  });
}

/**
 * The Server-Sent Events of a response.
 * @param {Response} response
 * @returns {AsyncGenerator<ServerEvent>}
 */
async function* eventsOf(response) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let [rest, event] = ["", { type: "", id: "", data: "" }];
  for (let chunk = await reader?.read(); chunk?.value; chunk = await reader?.read()) {
    const lines = chunk.value.split("\n");
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? "";
    for (const line of lines) {
      const [, field, value] = /^([^:]*):? ?(.*)$/s.exec(line) ?? [];
      if (field === "event") event.type = value;
      if (field === "id") event.id = value;
      if (field === "data") event.data += value;
      if (line !== "") continue;
      yield event;
      event = { type: "", id: "", data: "" };
    }
  }
}

/**
 * Follows the stream until the signal is aborted, and reconnects without gaps or duplicates.
 * It throws if the stream cannot continue.
 * @param {string} database
 * @param {Position} position Advanced with each event.
 * @param {{onchanges: (changes: Change[]) => void, onconnection: (isUp: boolean) => void}} listener
 * @param {AbortSignal} signal
 */
export async function follow(database, position, { onchanges, onconnection }, signal) {
  while (!signal.aborted) {
    try {
      const query = new URLSearchParams({ database });
      query.set(position.cursor ? "cursor" : "from", position.cursor || position.from);
      for await (const event of eventsOf(await request(`/db/changes?${query}`, { signal }))) {
        if (signal.aborted) return;
        if (event.type === "failure") throw new StreamFailure(JSON.parse(event.data).error);
        if (event.type === "ready") onconnection(true);
        else if (event.type === "" && event.data) onchanges(decodeChanges(event.data));
        position.cursor = event.id || position.cursor;
      }
    } catch (error) {
      const isRejected = error instanceof RequestError && error.status >= 400 && error.status < 500;
      if (isRejected || error instanceof StreamFailure) throw error;
    }
    if (signal.aborted) return;
    onconnection(false);
    await sleep(RECONNECT_DELAY_MS, signal);
  }
}
