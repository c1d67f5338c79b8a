// The columns of a table, and the SQL of it and its indexes and triggers.

import { fill, html } from "./dom.js";
import { read } from "./sql.js";
import { quoteText } from "./syntax.js";
import { badge, button, errorNotice, loading, sqlBlock, table } from "./widgets.js";

/** @import { Value } from "./values.js" */

/**
 * @param {Value[]} column
 * @param {Value[][]} references
 */
function columnRow([name, type, notNull, fallback, key, hidden], references) {
  const targets = references.filter(([from]) => from === name);
  const constraints = [
    Boolean(key) && badge("Primary key", "accent"),
    Boolean(notNull) && badge("Not null"),
    Number(hidden) > 1 && badge("Generated"),
    ...targets.map(([, parent, to]) => badge(`→ ${parent}${to === null ? "" : `.${to}`}`)),
  ];
  return [
    html("strong", "", String(name)),
    html("code", "", String(type)),
    html("div", "badges", ...constraints),
    fallback !== null && html("code", "", String(fallback)),
  ];
}

/**
 * @param {string} database
 * @param {string} name
 * @param {AbortSignal} signal
 */
export function schemaPanel(database, name, signal) {
  const content = html("div", "definition", loading());
  const text = quoteText(name);
  const queries = [
    `SELECT name, type, "notnull", dflt_value, pk, hidden FROM pragma_table_xinfo(${text})`,
    `SELECT "from", "table", "to" FROM pragma_foreign_key_list(${text})`,
    `SELECT sql FROM sqlite_schema WHERE tbl_name = ${text} COLLATE NOCASE AND sql NOT NULL
      ORDER BY type IN ('index', 'trigger'), type, name`,
  ];
  const reload = async () => {
    try {
      const [columns, references, definitions] = await read(database, queries, signal);
      const rows = columns.rows.map((column) => columnRow(column, references.rows));
      const sql = definitions.rows.map(([statement]) => `${statement};`).join("\n\n");
      const list = table("Columns", ["Column", "Type", "Constraints", "Default"], rows);
      fill(content, list, html("h3", "", "Definition"), sqlBlock(sql));
    } catch (error) {
      fill(content, html("div", "problem", errorNotice(error), button("Retry", reload)));
    }
  };
  return { elements: [content], reload };
}
