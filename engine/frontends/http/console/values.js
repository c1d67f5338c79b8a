// SQLite's values, and their exact text in the page and in exports.

/**
 * An INTEGER is a bigint, and a REAL a number. NaN stands for an infinity whose sign a leader of
 * an older version has not sent.
 * @typedef {null | bigint | number | string | Uint8Array} Value
 * @typedef {Value | Excerpt} Cell
 * @typedef {{name: string, type: string | null}} Column
 * @typedef {{columns: Column[], rows: Value[][]}} Rows
 */

/** The most characters or bytes of a value that the page shows. */
export const EXCERPT_LENGTH_MAX = 200_000;

/** The start of a long TEXT or BLOB. */
export class Excerpt {
  /** @type {(() => Promise<Cell>) | null} Reads more of the value. */
  extend = null;

  /**
   * @param {string | Uint8Array} start
   * @param {number} bytes The size of the whole value.
   */
  constructor(start, bytes) {
    this.start = start;
    this.bytes = bytes;
  }

  /**
   * It copies the start, so that the rest can be freed.
   * @param {string | Uint8Array} value
   */
  static of(value) {
    const bytes = typeof value === "string" ? new Blob([value]).size : value.length;
    return new Excerpt(structuredClone(value.slice(0, EXCERPT_LENGTH_MAX + 1)), bytes);
  }
}

/** @param {string} base64 */
export function decodeBase64(base64) {
  const text = atob(base64);
  const bytes = new Uint8Array(text.length);
  for (let index = 0; index < text.length; index++) bytes[index] = text.charCodeAt(index);
  return bytes;
}

/** @param {Uint8Array} bytes */
function encodeBase64(bytes) {
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
}

/**
 * @param {Cell} value
 * @returns {string}
 */
export function typeOf(value) {
  if (value instanceof Excerpt) return typeOf(value.start);
  if (value === null) return "null";
  if (typeof value === "bigint") return "integer";
  if (typeof value === "number") return "real";
  return typeof value === "string" ? "text" : "blob";
}

/**
 * The shortest text that reads back as the same REAL, in SQL and in JSON.
 * @param {number} real
 */
function realText(real) {
  if (Number.isNaN(real)) return "±9e999";
  if (!Number.isFinite(real)) return real > 0 ? "9e999" : "-9e999";
  const text = Object.is(real, -0) ? "-0" : String(real);
  return /[.e]/.test(text) ? text : `${text}.0`;
}

/**
 * TEXT as it is, and any other value as a SQL literal.
 * @param {Value} value
 */
export function textOf(value) {
  if (value === null) return "NULL";
  if (typeof value === "number") return realText(value);
  if (!(value instanceof Uint8Array)) return String(value);
  return `x'${Array.from(value, (byte) => byte.toString(16).padStart(2, "0")).join("")}'`;
}

/**
 * Whether a spreadsheet would run it as a formula.
 * @param {Value} value
 */
export function isFormula(value) {
  return typeof value === "string" && /^ *[=+\-@\t\r]/.test(value);
}

/**
 * RFC 4180. Only TEXT is quoted and NULL is an empty field, so that the types stay distinct. A
 * formula gets an apostrophe.
 * @param {Rows} result
 */
export function toCsv({ columns, rows }) {
  /** @param {Value} value */
  const field = (value) => {
    if (typeof value !== "string") return value === null ? "" : textOf(value);
    return `"${isFormula(value) ? "'" : ""}${value.replaceAll('"', '""')}"`;
  };
  const lines = [columns.map(({ name }) => name), ...rows];
  // Readers skip an empty line.
  return lines.map((line) => `${line.map(field).join(",") || '""'}\r\n`).join("");
}

/**
 * An array with an object for each row. A repeated column name gets a suffix, as in `id:1`.
 * @param {Rows} result
 */
export function toJson({ columns, rows }) {
  const names = new Set();
  for (const { name } of columns) {
    let unique = name;
    for (let number = 1; names.has(unique); number++) unique = `${name}:${number}`;
    names.add(unique);
  }
  const keys = Array.from(names, (name) => JSON.stringify(name));
  /** @param {Value} value */
  const json = (value) => {
    if (value instanceof Uint8Array) return `{"base64": "${encodeBase64(value)}"}`;
    const isNumber = typeof value === "bigint" || typeof value === "number";
    if (Number.isNaN(value)) return JSON.stringify(textOf(value));
    return isNumber ? textOf(value) : JSON.stringify(value);
  };
  const objects = rows.map((row) => row.map((value, index) => `${keys[index]}: ${json(value)}`));
  return `[${objects.map((fields) => `\n  {${fields.join(", ")}}`).join(",")}\n]\n`;
}
