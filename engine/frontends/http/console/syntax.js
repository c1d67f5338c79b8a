// SQL tokens, for highlighting and for splitting a script into statements.

import { html } from "./dom.js";

/** @typedef {{kind: string, text: string}} Token */

const TOKEN = new RegExp(
  [
    /(?<space>\s+)/,
    /(?<comment>--[^\n]*|\/\*[^]*?(?:\*\/|$))/,
    /(?<string>[xX]?'[^']*'?)/,
    /(?<name>"[^"]*"?|`[^`]*`?|\[[^\]]*\]?)/,
    /(?<number>0[xX][\da-fA-F_]+|(?:\d[\d_]*\.?\d*|\.\d+)(?:[eE][+-]?\d+)?)/,
    /(?<word>[\w$\u0080-\uffff]+)/,
    /(?<symbol>[^])/,
  ]
    .map((pattern) => pattern.source)
    .join("|"),
  "g",
);

const KEYWORDS = new Set(
  `ADD AFTER ALL ALTER ANALYZE AND AS ASC ATTACH AUTOINCREMENT BEFORE BEGIN BETWEEN BY CASCADE
  CASE CAST CHECK COLLATE COLUMN COMMIT CONFLICT CONSTRAINT CREATE CROSS DEFAULT DELETE DESC
  DETACH DISTINCT DO DROP EACH ELSE END ESCAPE EXCEPT EXISTS EXPLAIN FILTER FOR FOREIGN FROM FULL
  GENERATED GLOB GROUP HAVING IF IGNORE IMMEDIATE IN INDEX INNER INSERT INSTEAD INTERSECT INTO IS
  JOIN KEY LEFT LIKE LIMIT MATCH NATURAL NOT NOTHING NULL OF OFFSET ON OR ORDER OUTER OVER
  PARTITION PRAGMA PRIMARY RECURSIVE REFERENCES REGEXP REINDEX RELEASE RENAME REPLACE RETURNING
  RIGHT ROLLBACK ROW SAVEPOINT SELECT SET STRICT TABLE TEMP THEN TO TRANSACTION TRIGGER UNION
  UNIQUE UPDATE USING VACUUM VALUES VIEW VIRTUAL WHEN WHERE WINDOW WITH WITHOUT`.split(/\s+/),
);

/** A longer text would make typing slow. */
const HIGHLIGHT_LENGTH_MAX = 20_000;

/**
 * A doubled quote ends one token and starts the next, which makes no difference here.
 * @param {string} sql
 * @returns {Token[]}
 */
function tokenize(sql) {
  return Array.from(sql.matchAll(TOKEN), (match) => {
    const [kind = "symbol"] = Object.entries(match.groups ?? {}).find(([, text]) => text) ?? [];
    return { kind, text: match[0] };
  });
}

/** @param {Token} token */
function isCode({ kind }) {
  return kind !== "space" && kind !== "comment";
}

/** @param {string} sql */
export function highlight(sql) {
  if (sql.length > HIGHLIGHT_LENGTH_MAX) return [sql];
  return tokenize(sql).map(({ kind, text }) => {
    if (kind === "word" && KEYWORDS.has(text.toUpperCase())) return html("span", "keyword", text);
    return ["comment", "string", "number"].includes(kind) ? html("span", kind, text) : text;
  });
}

/**
 * The statements of a script, without their semicolons and leading comments. As in
 * `sqlite3_complete`, a trigger ends only at `; END;`.
 * @param {string} script
 */
export function splitStatements(script) {
  const trigger = /^(EXPLAIN (QUERY PLAN )?)?CREATE (TEMP(ORARY)? )?TRIGGER /;
  const statements = [];
  let text = "";
  /** @type {string[]} */
  let words = [];
  for (const token of tokenize(script)) {
    const isInTrigger = () =>
      trigger.test(words.slice(0, 7).join(" ")) && words.slice(-2).join(" ") !== "; END";
    if (token.text === ";" && !isInTrigger()) {
      statements.push(text.trim());
      [text, words] = ["", []];
      continue;
    }
    if (isCode(token)) words.push(token.text.toUpperCase());
    if (words.length > 0) text += token.text;
  }
  return [...statements, text.trim()].filter(Boolean);
}

/** @param {string} name */
export function quoteName(name) {
  return `"${name.replaceAll('"', '""')}"`;
}

/**
 * A name for display. It has quotes only if it would be invisible, or ambiguous in a list.
 * @param {string} name
 */
export function visibleName(name) {
  return /^$|^\s|\s$|\s\s|,/.test(name) ? quoteName(name) : name;
}

/** @param {string} text */
export function quoteText(text) {
  return `'${text.replaceAll("'", "''")}'`;
}
