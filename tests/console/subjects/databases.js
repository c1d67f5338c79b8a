// The list of databases, their creation, and the selection in the URL.

import assert from "node:assert/strict";
import { it } from "node:test";

import { HOOKED, PASSWORD, cluster, database, executeIn, post, tab } from "../fixture.js";

async function createsDatabasesOnlyOnRequest() {
  for (const view of ["data", "sql", "changes"]) {
    await tab.visit(view, { database: "typo.db" });
    await tab.see(".empty p", /^typo.db does not exist/);
  }
  await tab.press("New database");
  await tab.type("dialog input", "new.db");
  await tab.press("Create");
  await tab.see(".empty h2", "Capture is off");
  await tab.press("new.db");
  await tab.seeAll(".databases a span", ["new.db", database, HOOKED]);
}

async function opensANewDatabaseDuringAPoll() {
  await tab.visit("data");
  await tab.press("New database");
  await tab.type("dialog input", "polled.db");
  await tab.holdResponses("/console/status");
  await tab.heldResponses();
  const created = tab.page.waitForResponse((response) => response.url().includes("/db/request"));
  await tab.press("Create");
  await (await created).text();
  const firstView = await tab.page.evaluate(async () => {
    dispatchEvent(new Event("release"));
    await new Promise((resolve) => addEventListener("hashchange", resolve, { once: true }));
    return document.querySelector("main")?.textContent ?? "";
  });
  assert.doesNotMatch(firstView, /Database not found/);
}

async function reportsAnExistingName() {
  await tab.visit("data", { database: HOOKED });
  await tab.press("New database");
  await tab.type("dialog input", database);
  await tab.press("Create");
  await tab.see("dialog [role=alert]", `A database named ${database} already exists`);
}

async function searchesAndSorts() {
  await executeIn("tenant-2", "SELECT 1");
  await executeIn("tenant-10", "CREATE TABLE t AS SELECT zeroblob(100000) AS a");
  await tab.visit("data");
  await tab.type(".databases input", "NANT");
  await tab.seeAll(".databases a span", ["tenant-2", "tenant-10"]);
  await tab.see(".databases a", /^tenant-101\d\d KiB$/);
  await tab.press("Size");
  await tab.seeAll(".databases a span", ["tenant-10", "tenant-2"]);
  await tab.audit();
}

async function opensTheFocusedDatabase() {
  await tab.visit("sql");
  await tab.see(".databases a span", database);
  await tab.page.focus(`.databases a[href$="${database}"]`);
  await executeIn("a-first.db", "SELECT 1");
  await tab.see(".databases a:first-child span", "a-first.db");
  await tab.page.keyboard.press("Enter");
  await tab.see(".picker", database);
}

async function keepsTheSelectionInTheUrl() {
  await tab.visit("data", { database: HOOKED });
  await tab.press("Overview");
  await tab.see("h1", "Overview");
  await tab.press("SQL editor");
  await tab.see("h1", "SQL editor");
  await tab.reload(PASSWORD);
  await tab.run("SELECT name FROM sqlite_schema");
  await tab.see(".grid td", "t");
  await tab.visit("sql", { database });
  await tab.page.goBack();
  await tab.see(".picker", HOOKED);
}

async function leavesADroppedDatabaseDropped() {
  tab.expectedErrors = /status of 404/;
  await executeIn("dropped.db", "CREATE TABLE t AS SELECT 7 AS a");
  await tab.visit("data", { database: "dropped.db" });
  await tab.see(".grid td", "7");
  const reload = await tab.page.$("button[aria-label='Reload the rows']");
  // A hidden page does not poll, so it does not learn of the drop.
  await tab.page.evaluate("Object.defineProperty(document, 'hidden', {value: 1, configurable: 1})");
  cluster.command(["cluster", "drop"], "dropped.db", "--yes");
  await reload?.evaluate((button) => button.click());
  await tab
    .see("main", /no database|does not exist/i)
    .finally(() => tab.page.evaluate("delete document.hidden"));
  await tab.see(".empty h2", "Database not found");
  const { notice } = await post("/db/request?database=dropped.db", ["SELECT 1"]);
  assert.match(notice, /^created/, "it did not exist until now");
}

async function noticesAReplacedDatabase() {
  tab.expectedErrors = /status of 404/;
  await executeIn("replaced.db", "CREATE TABLE old (a)");
  await tab.visit("data", { database: "replaced.db" });
  await tab.seeAll(".tables .links a", ["old"]);
  await tab.page.evaluate("Object.defineProperty(document, 'hidden', {value: 1, configurable: 1})");
  try {
    cluster.command(["cluster", "drop"], "replaced.db", "--yes");
    await executeIn("replaced.db", "CREATE TABLE new (a)");
  } finally {
    await tab.page.evaluate("delete document.hidden");
    await tab.page.evaluate(() => document.dispatchEvent(new Event("visibilitychange")));
  }
  await tab.seeAll(".tables .links a", ["new"]);
}

export default function register() {
  it("creates a database only on request", createsDatabasesOnlyOnRequest);
  it("opens a new database although an older poll lacks it", opensANewDatabaseDuringAPoll);
  it("reports that a new database exists already", reportsAnExistingName);
  it("searches names, and sorts by number or size", searchesAndSorts);
  it("opens the focused database although the list has changed", opensTheFocusedDatabase);
  it("keeps the database across views, a reload and Back", keepsTheSelectionInTheUrl);
  it("does not create a dropped database again", leavesADroppedDatabaseDropped);
  it("notices a database that was replaced while it was hidden", noticesAReplacedDatabase);
}
