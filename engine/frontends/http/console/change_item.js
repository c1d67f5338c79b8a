// One change of the stream, as an item of a list.

import { html } from "./dom.js";
import { capitalize, formatClock, shorten } from "./format.js";
import { valueElement } from "./grid.js";
import { highlight, visibleName } from "./syntax.js";
import { badge } from "./widgets.js";

/**
 * @import { Change } from "./stream.js"
 * @import { Value } from "./values.js"
 */

/** @type {Record<string, string | undefined>} */
const TONES = { insert: "good", update: "accent", delete: "bad", schema: "warning" };

/** @type {(one: Value | undefined, other: Value | undefined) => boolean} */
function isSame(one, other) {
  if (!(one instanceof Uint8Array && other instanceof Uint8Array)) return Object.is(one, other);
  return one.length === other.length && one.every((byte, index) => byte === other[index]);
}

/**
 * The key, and the other values of the row. For an update, only those that have changed.
 * @param {Change} change
 */
function fieldsOf({ operation, key, before, after }) {
  /** @type {(kind: string, name: string, ...values: (Node | string)[]) => HTMLElement} */
  const field = (kind, name, ...values) => html("span", kind, html("small", "", name), ...values);
  const fields = [...key].map(([name, value]) =>
    field("field key", name, valueElement(name, value)),
  );
  for (const [name, value] of operation === "delete" ? before : after) {
    const old = before.get(name);
    if (operation !== "update" || old === undefined) {
      if (!key.has(name)) fields.push(field("field", name, valueElement(name, value)));
    } else if (!isSame(old, value)) {
      const replaced = html("del", "", valueElement(name, old));
      fields.push(
        field("field", name, replaced, html("small", "", "→"), valueElement(name, value)),
      );
    }
  }
  const isUnchanged = operation === "update" && fields.length === key.size;
  return isUnchanged ? [...fields, html("small", "", "no value changed")] : fields;
}

/** @param {Change} change */
export function changeItem(change) {
  const { transaction, time, operation, table, sql } = change;
  const content = sql ? [html("code", "", ...highlight(shorten(sql, 2_000)))] : fieldsOf(change);
  const number = html("span", { title: "Transaction" }, `#${transaction}`);
  return html(
    "li",
    "",
    html("span", "when", html("time", "", formatClock(time)), number),
    badge(capitalize(operation), TONES[operation]),
    html("strong", { title: table }, visibleName(table)),
    html("div", "fields", ...content),
  );
}
