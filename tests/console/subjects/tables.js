// The tables of a database, and their rows.

import assert from "node:assert/strict";
import { it } from "node:test";

import { ENDLESS, MARKUP, PASSWORD, database, executeIn, tab } from "../fixture.js";

const TABLES = "tables.db";

/**
 * Creates a table of the numbers from 1, and opens it.
 * @param {string} table
 * @param {number} count
 */
async function openNumbers(table, count) {
  const numbers = `INSERT INTO ${table} ${ENDLESS} SELECT i FROM n LIMIT ${count}`;
  await executeIn(TABLES, `CREATE TABLE ${table} (n)`, numbers);
  await tab.visit("data", { database: TABLES, table });
  await tab.see(".position", `1–50 of ${count} rows`);
}

async function pagesThroughRows() {
  await tab.visit("data", { database });
  await tab.press("items");
  await tab.see(".position", "1–50 of 120 rows");
  await tab.press("Next page");
  await tab.see(".position", "51–100 of 120 rows");
  await tab.press("Next page");
  await tab.see(".grid tr:last-child", "120item 120");
  await tab.press("nameTEXT");
  await tab.see(".grid tr:nth-child(2)", "10item 10");
  await tab.audit();
  await tab.press("Schema");
  await tab.see(".definition pre", /^CREATE TABLE items/);
  await tab.audit();
  await tab.press("Rows");
}

async function showsMarkupAsText() {
  await tab.visit("data", { database });
  await tab.press(MARKUP);
  for (const selector of [".table-card h2", ".grid th", ".grid td"])
    await tab.see(selector, MARKUP);
  await tab.press("Schema");
  await tab.see(".definition td", MARKUP);
  await tab.press("Rows");
  // A database cannot have such a name, but a link can.
  await tab.visit("data", { database: MARKUP });
  await tab.see(".empty p", `${MARKUP} does not exist, or you have no permission in it.`);
  assert.deepEqual(await tab.texts("main img"), []);
}

async function jumpsToPages() {
  await openNumbers("pages", 420);
  await tab.page.$eval("button[aria-label='Next page']", (next) =>
    [1, 2, 3].map(() => next.click()),
  );
  await tab.see(".position", "151–200 of 420 rows");
  await tab.type(".pager input", "7");
  await tab.page.keyboard.press("Enter");
  await tab.see(".grid tr:first-child td", "301");
  await tab.press("Last page");
  await tab.see(".position", "401–420 of 420 rows");
  await tab.press("First page");
  await tab.see(".position", "1–50 of 420 rows");
}

async function returnsToTheLastPage() {
  await openNumbers("shrinking", 120);
  await tab.press("Next page");
  await tab.see(".position", "51–100 of 120 rows");
  await tab.press("Next page");
  await tab.see(".position", "101–120 of 120 rows");
  await executeIn(TABLES, "DELETE FROM shrinking WHERE n > 80");
  await tab.press("Reload the rows");
  await tab.see(".position", "51–80 of 80 rows");
}

async function filtersAndKeepsTheOrder() {
  await openNumbers("sorted", 200);
  await tab.type(".filter input", "missing > 1");
  await tab.press("Filter");
  await tab.see(".rows [role=alert]", /no such column: missing/i);
  await tab.type(".filter input", "sorted.n % 2 = 1 -- odd");
  await tab.page.keyboard.press("Enter");
  await tab.see(".position", "1–50 of 100 rows");
  await tab.press("n");
  await tab.see("th[aria-sort=ascending]", "n");
  await tab.press("n");
  await tab.see(".grid tr:first-child td", "199");
  await tab.press("Next page");
  await tab.see(".grid tr:first-child td", "99");
  await tab.reload(PASSWORD);
  await tab.see(".grid tr:first-child td", "99");
  await tab.press("n");
  await tab.see(".grid tr:first-child td", "1");
  assert.deepEqual(await tab.texts("th[aria-sort]"), []);
}

async function rejectsMoreThanAnExpression() {
  await openNumbers("guarded", 60);
  for (const where of [
    "1) /*",
    "0) UNION ALL SELECT 777 /*",
    "0) UNION ALL SELECT n FROM guarded WHERE (1",
    "0 UNION ALL SELECT 777",
    "1 /*",
    "1; COMMIT; DELETE FROM guarded; SELECT 1",
  ]) {
    await tab.visit("data", { database: TABLES, table: "guarded", where });
    await tab.see(".rows [role=alert]", /syntax error|incomplete input|statement/i);
  }
  await tab.visit("data", { database: TABLES, table: "guarded", where: "(n > 0) /* ) */ OR ';)'" });
  await tab.see(".position", "1–50 of 60 rows");
}

async function pagesFromTheStartAfterASort() {
  await openNumbers("restarted", 420);
  await tab.press("Next page");
  await tab.see(".position", "51–100 of 420 rows");
  await tab.holdResponses("restarted");
  await tab.press("n");
  await tab.press("Next page");
  await tab.releaseResponses();
  await tab.see("th[aria-sort=ascending]", "n");
  await tab.see(".position", "51–100 of 420 rows");
}

async function checksTheSchemaInTurn() {
  await openNumbers("watched", 60);
  await tab.holdResponses("schema_version");
  await tab.heldResponses();
  // Each route starts a check, and loads the rows.
  await tab.visit("data", { database: TABLES, table: "watched", page: "2" });
  await tab.see(".position", "51–60 of 60 rows");
  assert.equal(await tab.heldResponses(), 1);
}

async function followsTheSchema() {
  await executeIn(TABLES, "CREATE TABLE earlier (a)");
  await tab.visit("data", { database: TABLES, table: "later" });
  await tab.see(".empty h2", "Table not found");
  await executeIn(TABLES, "CREATE TABLE later AS SELECT 7 AS a");
  await tab.see(".grid td", "7");
  await tab.see(".tables a[aria-current]", "later");
  await executeIn(TABLES, "ALTER TABLE later ADD COLUMN b");
  await tab.see(".grid th", "b");
}

async function showsTextAfterANul() {
  const text = `a\0b${"é".repeat(400)}`;
  await executeIn(TABLES, "CREATE TABLE nul (a)", ["INSERT INTO nul VALUES (?)", text]);
  await tab.visit("data", { database: TABLES, table: "nul" });
  await tab.see(".grid td", /^a␀bé+…$/);
  await tab.page.click(".grid button.value");
  await tab.see("dialog pre", text);
}

async function showsLargeValues() {
  await executeIn(
    TABLES,
    "CREATE TABLE photos (id INTEGER PRIMARY KEY, text, jpeg AS (zeroblob(1500000)))",
    `INSERT INTO photos ${ENDLESS} SELECT i, 'photo' FROM n LIMIT 51`,
    `UPDATE photos SET text = printf('%.*c', 300, 'é') || id WHERE id < 3`,
  );
  await tab.visit("data", { database: TABLES, table: "photos" });
  await tab.see(".grid td", /^1.43 MiBx'0+…$/);
  await tab.press("text");
  await tab.see(".grid th[aria-sort=ascending]", "text");
  await tab.press("text");
  await tab.see(".grid tr:first-child td", "2");
  await tab.audit();
  await tab.page.click(".grid tr:nth-child(2) button.value");
  await tab.see("dialog p", "TEXT, 601 B");
  await tab.see("dialog pre", `${"é".repeat(300)}1`);
  await tab.press("Close");
  await executeIn(TABLES, "DELETE FROM photos WHERE id = 2");
  await tab.page.click(".grid button.value");
  await tab.see("dialog [role=alert]", /row has changed/);
  await tab.press("Close");
}

async function showsNoValueOfAnotherRow() {
  const rows = "VALUES (printf('a%.300c', 'x')), (printf('b%.300c', 'x'))";
  await executeIn(TABLES, "CREATE TABLE notes (body)", `INSERT INTO notes ${rows}`);
  await tab.visit("data", { database: TABLES, table: "notes" });
  await tab.see(".grid td", /bxxx/);
  await executeIn(TABLES, "DELETE FROM notes WHERE rowid = 1");
  await tab.page.click(".grid button.value");
  await tab.see("dialog [role=alert]", /row has changed/);
}

export default function register() {
  it("pages through and sorts rows, and shows their schema", pagesThroughRows);
  it("shows markup in names and values as text", showsMarkupAsText);
  it("jumps to any page, and loses no quick click", jumpsToPages);
  it("shows the last page if its own is gone", returnsToTheLastPage);
  it("filters rows, keeps a sort across a reload, and removes it", filtersAndKeepsTheOrder);
  it("rejects a filter that is more than one expression", rejectsMoreThanAnExpression);
  it("pages from the start while a new order loads", pagesFromTheStartAfterASort);
  it("runs one schema check at a time", checksTheSchemaInTurn);
  it("shows tables and columns that another client creates", followsTheSchema);
  it("shows a long TEXT beyond a NUL", showsTextAfterANul);
  it("shortens large values, and reads more of one on request", showsLargeValues);
  it("does not read more of another row's value", showsNoValueOfAnotherRow);
}
