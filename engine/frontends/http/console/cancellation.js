// Cancels a statement or a transaction by its id, so that a later one is never affected.

import { request } from "./api.js";
import { html } from "./dom.js";
import { button, showDialog, showError, sqlBlock } from "./widgets.js";

/** @import { Running } from "./monitor.js" */

/** @param {Running} statement */
function nounOf({ lock_seconds }) {
  return lock_seconds === null ? "statement" : "transaction";
}

/** @param {Running} statement */
async function cancel(statement) {
  const [{ id, database, sql, lock_seconds }, noun] = [statement, nounOf(statement)];
  const [effect, accept] =
    lock_seconds === null ? ["stopped", "Stop"] : ["rolled back", "Roll back"];
  const text = `The ${noun} in ${database} is ${effect}, and its client gets an error.`;
  const content = [sqlBlock(sql), html("p", "", text)];
  if (!(await showDialog(`Cancel the ${noun}?`, content, { accept, dismiss: "Keep running" })))
    return;
  try {
    await request(`/console/statements/cancel?id=${id}`, { method: "POST" });
  } catch (error) {
    await showError(`The ${noun} was not cancelled`, error);
  }
}

/** @param {Running} statement */
export function cancelButton(statement) {
  // `patch` keeps the first listener, but updates the attribute.
  const onclick = () => cancel(JSON.parse(control.dataset.statement ?? ""));
  const control = button("Cancel", onclick, { icon: "stop" });
  control.dataset.key = String(statement.id);
  control.dataset.statement = JSON.stringify(statement);
  control.ariaLabel = `Cancel the ${nounOf(statement)} in ${statement.database}`;
  return control;
}
