// Changes the capture settings, without undoing what other clients have changed in the meantime.

import { html } from "./dom.js";
import { CHANGES_TABLE, SETTINGS_QUERY } from "./schema.js";
import { canCapture, capturedNames, readSchema } from "./schema.js";
import { runWriting } from "./sql.js";
import { quoteName, quoteText, visibleName } from "./syntax.js";
import { showDialog, showError } from "./widgets.js";

/**
 * @import { Schema } from "./schema.js"
 * @typedef {"all" | "off" | string[]} Scope
 */

const ATTEMPTS_MAX = 5;
const CONFLICT = "another client has changed the capture settings: check them, and try again";

/**
 * @param {Schema} schema
 * @returns {Scope}
 */
function scopeOf(schema) {
  if (schema.capture?.error) throw new Error(schema.capture.error);
  if (!schema.capture) return "off";
  return schema.capture.tables ? capturedNames(schema) : "all";
}

/**
 * Applies the user's additions and removals to the current list. Any other choice requires that the
 * settings are still those that were shown.
 * @param {Scope} shown
 * @param {Scope} chosen
 * @param {Scope} current
 * @returns {Scope}
 */
function merge(shown, chosen, current) {
  if (JSON.stringify(current) === JSON.stringify(shown)) return chosen;
  if (shown === "all" || !Array.isArray(chosen) || !Array.isArray(current)) {
    throw new Error(CONFLICT);
  }
  const before = shown === "off" ? [] : shown;
  const kept = current.filter((name) => chosen.includes(name) || !before.includes(name));
  const merged = [...new Set([...kept, ...chosen.filter((name) => !before.includes(name))])];
  if (merged.length === 0) throw new Error(CONFLICT);
  return merged;
}

/**
 * Adds the tables that "All tables" has captured since the dialog was opened.
 * @param {Scope} chosen
 * @param {Schema} shown
 * @param {Schema} current
 */
function withNewTables(chosen, shown, current) {
  if (scopeOf(shown) !== "all" || !Array.isArray(chosen)) return chosen;
  const offered = shown.tables.map(({ name }) => name);
  return [...chosen, ...capturedNames(current).filter((name) => !offered.includes(name))];
}

/**
 * Writes the settings unless they or the schema have changed, and returns whether it has.
 * @param {string} database
 * @param {Schema} schema
 * @param {Scope} scope
 */
async function writeIfCurrent(database, { version, capture }, scope) {
  const value = Array.isArray(scope)
    ? scope.map(quoteName).join(", ")
    : { all: "*", off: "OFF" }[scope];
  // The version alone could be that of a new database with the same name.
  const hasSettings = capture
    ? `(${SETTINGS_QUERY}) = ${quoteText(capture.row ?? "")}`
    : `NOT EXISTS (SELECT 1 FROM sqlite_schema WHERE name = '${CHANGES_TABLE}')`;
  const isCurrent = `schema_version = ${version} AND ${hasSettings}`;
  const { error } = await runWriting(database, [
    // IMMEDIATE would need the permission `write`.
    "BEGIN",
    // Outside triggers, SQL has no assertion. An empty string is not JSON.
    `SELECT json(iif(${isCurrent}, '0', '')) FROM pragma_schema_version`,
    `PRAGMA capture_changes = ${quoteText(value)}`,
    "COMMIT",
  ]);
  const causes = ["malformed JSON", `no such table: ${CHANGES_TABLE}`];
  if (error && !causes.some((cause) => error.message.includes(cause))) {
    throw new Error(error.message);
  }
  return !error;
}

/**
 * @param {string} database
 * @param {Schema} shown
 * @param {Scope} chosen
 */
async function save(database, shown, chosen) {
  try {
    let current = shown;
    for (let attempt = 0; attempt < ATTEMPTS_MAX; attempt++) {
      if (shown.capture && shown.capture.nonce !== current.capture?.nonce) {
        throw new Error(current.capture?.error ?? CONFLICT);
      }
      const scope = merge(scopeOf(shown), withNewTables(chosen, shown, current), scopeOf(current));
      if (await writeIfCurrent(database, current, scope)) return;
      current = await readSchema(database);
    }
    throw new Error("the schema keeps changing: try again");
  } catch (error) {
    await showError("Capture was not changed", error);
  }
}

/**
 * Lets the user choose the tables to capture.
 * @param {string} database
 * @param {Schema} schema
 */
export async function chooseTables(database, schema) {
  const captured = capturedNames(schema);
  const existing = schema.tables.filter(canCapture).map(({ name }) => name);
  const boxes = [...new Set([...existing, ...captured])].map((name) =>
    html("input", { type: "checkbox", value: name, checked: captured.includes(name) }),
  );
  const chosen = () => boxes.filter((box) => box.checked).map((box) => box.value);
  const onchange = () => {
    list.hidden = all.checked;
    all.setCustomValidity(all.checked || chosen().length > 0 ? "" : "Choose at least one table.");
  };
  const all = html("input", { type: "checkbox", checked: !schema.capture?.tables, onchange });
  const labels = boxes.map((box) => html("label", "check", box, visibleName(box.value)));
  const list = html("div", { class: "choices", onchange }, ...labels);
  onchange();
  const text = `Commits in ${database} will also store the old and new values of the rows that they
    change in these tables. This takes time and space.`;
  const content = [html("p", "", text), html("label", "check", all, "All tables, also new ones")];
  const buttons = { accept: schema.capture ? "Save" : "Turn on", kind: "primary" };
  if (!(await showDialog("Capture changes", [...content, list], buttons))) return;
  await save(database, schema, all.checked ? "all" : chosen());
}

/**
 * @param {string} database
 * @param {Schema} schema
 */
export async function turnCaptureOff(database, schema) {
  const text = `This deletes the retained changes of ${database}, and stops all of its consumers.`;
  if (!(await showDialog("Turn capture off?", [html("p", "", text)], { accept: "Turn off" })))
    return;
  await save(database, schema, "off");
}
