// Running statements and transactions, and their cancellation.

import assert from "node:assert/strict";
import { it } from "node:test";

import { ENDLESS, QUOTED, database, execute, post, tab } from "../fixture.js";

/**
 * Begins a write transaction as another client, and returns a function that commits it.
 * @param {string} name Its database.
 */
async function beginIn(name) {
  /** @type {(sql: string, baton?: string) => Promise<string>} */
  const run = async (sql, baton) => {
    const requests = [{ type: "execute", stmt: { sql } }];
    const response = await post(`/hrana/${name}/v3/pipeline`, { baton, requests });
    assert.equal(response.results?.[0].type, "ok", JSON.stringify(response));
    return response.baton;
  };
  const baton = await run("BEGIN IMMEDIATE");
  return () => run("COMMIT", baton);
}

async function cancelsLongTransactions() {
  await tab.visit("sql", { database });
  await tab.run(`INSERT INTO items (name) ${ENDLESS} SELECT count(*) FROM n`);
  await tab.press("Run and write");
  await tab.press("Overview");
  await tab.press(`Cancel the transaction in ${database}`);
  await tab.press("Roll back");
  await tab.press("SQL editor");
  await tab.see("[role=alert]", /cancel/i);
  await execute("UPDATE items SET name = 'first' WHERE id = 1");
}

async function sparesALaterTransaction() {
  tab.expectedErrors = /status of 400/;
  await tab.visit("overview");
  await tab.seeAll(".work li", []);
  const commitFirst = await beginIn(database);
  await tab.press(`Cancel the transaction in ${database}`);
  await commitFirst();
  const commitSecond = await beginIn(database);
  await tab.press("Roll back");
  await tab.see("dialog [role=alert]", /has ended/);
  await commitSecond();
}

async function listsAndCancelsStatements() {
  const sql = `${ENDLESS} SELECT count(*) AS ${QUOTED} FROM n WHERE i <> 'secret'`;
  // The read runs on the leader, and the console on a follower.
  const response = post(`/db/query?level=weak&database=${database}`, [sql]);
  await tab.press("Statements");
  await tab.see(".running .statement", /AS "<img src=x onerror.* WHERE i <> \?$/);
  await tab.see(".totals .statement", /^INSERT INTO items \(name\) WITH .* i \+ \? FROM/);
  await tab.audit();
  await tab.press(`Cancel the statement in ${database}`);
  await tab.press("Stop");
  assert.match(JSON.stringify(await response), /an operator has stopped the statement/);
}

async function keepsCancelInView() {
  const name = "customer-with-a-long-name-".repeat(4);
  const commit = await beginIn(name);
  await tab.visit("statements");
  await tab.see(".running td", name);
  for (const width of [1280, 1024]) {
    await tab.page.setViewport({ width, height: 700 });
    const cancel = await tab.page.$(".running button");
    assert.ok(await cancel?.isIntersectingViewport({ threshold: 0.99 }), `${width} pixels wide`);
  }
  await commit();
}

export default function register() {
  it("cancels a long-running transaction", cancelsLongTransactions);
  it("does not cancel a later transaction than the one shown", sparesALaterTransaction);
  it("lists statements without their values, and cancels one", listsAndCancelsStatements);
  it("keeps Cancel in view next to a long name", keepsCancelInView);
}
