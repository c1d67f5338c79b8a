// Running statements and transactions, and their cancellation.

import assert from "node:assert/strict";
import { afterEach, it } from "node:test";

import { until } from "../../clients/js/nodes.js";
import { ENDLESS, QUOTED, database, execute, post, send, tab } from "../fixture.js";

/**
 * Begins a write transaction as another client, and returns a function that runs SQL in it.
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
  let baton = await run("BEGIN IMMEDIATE");
  return async (sql = "COMMIT") => (baton = await run(sql, baton));
}

/** What a failed test leaves running would stall the later ones. */
async function cancelAll() {
  await until("nothing is running", async () => {
    const { running } = await send("/console/statements", "GET");
    for (const { id } of running) await post(`/console/statements/cancel?id=${id}`);
    return running.length === 0;
  });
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
    await until(`Cancel is in view at ${width} pixels`, async () => {
      const cancel = await tab.page.$(".running button");
      return cancel?.isIntersectingViewport({ threshold: 0.99 });
    });
  }
  await commit();
}

/**
 * @param {string} view
 * @param {string} rows A selector.
 */
async function keepsCancelFocused(view, rows) {
  await tab.visit(view);
  const commitEarlier = await beginIn(database);
  await tab.see(rows, /shop\.db/);
  const runLater = await beginIn("later.db");
  await tab.see(rows, /later\.db/);
  await tab.page.focus(`${rows} button[aria-label$='later.db']`);
  await commitEarlier();
  await runLater("SELECT 1 AS changed");
  await tab.see(`${rows}:only-child`, /AS changed/);
  await tab.page.keyboard.press("Enter");
  await tab.see("dialog pre", /AS changed/);
  await runLater("COMMIT");
}

export default function register() {
  afterEach(cancelAll);
  for (const [view, rows] of [
    ["statements", ".running tbody tr"],
    ["overview", ".work li"],
  ]) {
    it(`keeps Cancel focused while the ${view} view changes`, () => keepsCancelFocused(view, rows));
  }
  it("cancels a long-running transaction", cancelsLongTransactions);
  it("does not cancel a later transaction than the one shown", sparesALaterTransaction);
  it("lists statements without their values, and cancels one", listsAndCancelsStatements);
  it("keeps Cancel in view next to a long name", keepsCancelInView);
}
