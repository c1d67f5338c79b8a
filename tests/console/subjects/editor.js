// The SQL editor, its results and its exports.

import assert from "node:assert/strict";
import { beforeEach, it } from "node:test";

import {
  ENDLESS,
  HOOKED,
  cluster,
  database,
  directory,
  execute,
  executeIn,
  tab,
} from "../fixture.js";

async function exportsExactValues() {
  await tab.run(`SELECT 9223372036854775807 AS a, 1.0 AS a, 0.1 + 0.2 AS "b,""", -9e999 AS c,
    x'4142' AS d, NULL AS e, '' AS f, '=1;"é"' || char(10) AS g; -- The end.`);
  await tab.see(".position", "1 row");
  const numbers = ["9223372036854775807", "1.0", "0.30000000000000004", "-9e999"];
  assert.deepEqual(await tab.texts(".grid td"), [...numbers, "x'4142'", "NULL", "", '=1;"é"␊']);
  assert.equal(
    await tab.download("Export as CSV", directory, "result.csv"),
    `"a","a","b,""","c","d","e","f","g"\r\n${numbers},x'4142',,"","'=1;""é""\n"\r\n`,
  );
  assert.equal(
    await tab.download("Export as JSON", directory, "result.json"),
    '[\n  {"a": 9223372036854775807, "a:1": 1.0, "b,\\"": 0.30000000000000004, "c": -9e999, ' +
      '"d": {"base64": "QUI="}, "e": null, "f": "", "g": "=1;\\"é\\"\\n"}\n]\n',
  );
  await tab.see(".result .notice", /apostrophe.*JSON is exact/s);
  await tab.audit();
}

async function exportsInfinitiesOfWrites() {
  for (const sql of [
    "CREATE TEMP TABLE reals (a); SELECT 9e999 AS a, -9e999 AS b",
    "UPDATE items SET id = id WHERE id = 1 RETURNING 9e999 AS a, -9e999 AS b",
  ]) {
    await tab.run(sql);
    await tab.press("Run and write");
    const exported = await tab.download("Export as JSON", directory, "result.json");
    assert.equal(exported, '[\n  {"a": 9e999, "b": -9e999}\n]\n');
  }
}

async function exportsNullsOfOneColumn() {
  await tab.run("SELECT column1 AS phone FROM (VALUES (1), (NULL), (3))");
  await tab.see(".position", "3 rows");
  const csv = await tab.download("Export as CSV", directory, "result.csv");
  assert.equal(csv, '"phone"\r\n1\r\n""\r\n3\r\n');
  assert.deepEqual(await tab.texts(".result .notice"), []);
}

async function limitsRows() {
  await tab.run(`${ENDLESS} SELECT i FROM n`);
  await tab.see(".result .warning", /^Only the first 1,000 rows/);
  await tab.press("Last page");
  await tab.see(".grid tr:last-child td", "1000");
  const rows = `${ENDLESS} SELECT i FROM n LIMIT 1200`;
  await tab.run(`CREATE TEMP TABLE t (a); INSERT INTO t ${rows} RETURNING a; SELECT * FROM t`);
  await tab.press("Run and write");
  await tab.seeAll(".position", ["1–50 of 1,200 rows", "1–50 of 1,000 rows"]);
  await tab.page.select(".editor select", "Infinity");
  await tab.run(rows);
  await tab.page.select(".editor select", "1000");
  await tab.seeAll(".position", ["1–50 of 1,200 rows"]);
  assert.deepEqual(await tab.texts(".result .warning"), []);
}

async function labelsResults() {
  await tab.run("SELECT name FROM items WHERE id = 3");
  await tab.see(".grid td", "item 3");
  await tab.visit("sql", { database: HOOKED });
  await tab.see(".origin strong", database);
}

async function recallsTheDatabase() {
  await tab.run("SELECT name FROM items WHERE id = 4");
  await tab.see(".grid td", "item 4");
  await tab.visit("sql", { database: HOOKED });
  await tab.run("SELECT 'other'");
  await tab.see(".grid td", "other");
  await tab.page.click(".entries button:nth-child(2)");
  await tab.press("Run");
  await tab.see(".grid td", "item 4");
}

async function explainsAMissingParameter() {
  await tab.run("SELECT ?");
  await tab.see("[role=alert]", /^the statement takes 1 parameter, but got 0/);
}

async function explainsAndRecalls() {
  const sql = "SELECT name FROM items WHERE id = 7";
  await tab.type("textarea", sql);
  await tab.press("Explain");
  await tab.see(".plan code", /^SEARCH items USING INTEGER PRIMARY KEY/);
  await tab.run(`SELECT * FROM "<b>missing</b>"`);
  await tab.see("[role=alert]", /no such table: <b>missing<\/b>/);
  await tab.page.click(".entries button:nth-child(2)");
  await tab.press("Run");
  await tab.see(".grid td", "item 7");
}

async function confirmsWrites() {
  const count = async () => (await execute("SELECT count(*) FROM items"))[0][0];
  const deletion = "WITH last AS (SELECT 100) DELETE FROM items WHERE id > (SELECT * FROM last)";
  for (const sql of [deletion, `SELECT 1; COMMIT; ${deletion}`]) {
    await tab.run(sql);
    await tab.see("dialog h2", "Run and write?");
    // The focus starts on Cancel.
    await tab.page.keyboard.press("Enter");
    await tab.see(".output", "Nothing was changed.");
  }
  assert.equal(await count(), 120);
  await tab.run(`BEGIN; CREATE TRIGGER t AFTER DELETE ON items BEGIN SELECT 1; END; ${deletion}`);
  await tab.press("Run and write");
  await tab.see(".output .warning", /rolled back/);
  await tab.run(deletion);
  await tab.see("dialog h2", "Run and write?");
  await tab.audit();
  await tab.press("Run and write");
  await tab.see(".output strong", "20 rows changed");
  assert.equal(await count(), 100);
}

async function confirmsOnlyForTheShownDatabase() {
  tab.expectedErrors = /status of 404/;
  const name = "replaced.db";
  const create = () => executeIn(name, "CREATE TABLE t AS SELECT 1");
  await create();
  await tab.visit("sql", { database: name });
  await tab.run("DELETE FROM t");
  await tab.see("dialog h2", "Run and write?");
  cluster.command(["cluster", "drop"], name, "--yes");
  await create();
  await tab.press("Run and write");
  await tab.see(".output", /has dropped or replaced/);
  await tab.run("DELETE FROM t");
  await tab.see("dialog h2", "Run and write?");
  await tab.visit("sql", { database });
  await tab.see(".output", "Nothing was changed.");
  assert.deepEqual(await executeIn(name, "SELECT * FROM t"), [[1]]);
}

async function keepsTheSelectionAcrossAClick() {
  await tab.type("textarea", "DELETE FROM items; ANALYZE");
  await tab.page.$eval("textarea", (field) => field.setSelectionRange(19, 26));
  await tab.page.keyboard.down("Control");
  await tab.page.keyboard.press("Enter");
  await tab.page.keyboard.up("Control");
  await tab.see("dialog h2", "Run and write?");
  await tab.page.click("dialog footer button");
  await tab.see(".output", "Nothing was changed.");
  await tab.page.keyboard.type("x");
  assert.equal(await tab.page.$eval("textarea", (field) => field.value), "DELETE FROM items; x");
}

async function cancelsStatements() {
  await tab.run(`${ENDLESS} SELECT count(*) FROM n`);
  await tab.press("Cancel");
  await tab.see(".output", "Cancelled.");
  await tab.press("Run");
  await tab.see(".output", "Running…");
  await tab.page.keyboard.press("Escape");
  await tab.see(".output", "Cancelled.");
}

export default function register() {
  beforeEach(() => tab.visit("sql", { database }));
  it("shows and exports values exactly", exportsExactValues);
  it("exports the infinities of SQL that writes", exportsInfinitiesOfWrites);
  it("exports no empty line for a NULL", exportsNullsOfOneColumn);
  it("limits the rows of queries, but not those of writes", limitsRows);
  it("labels a result with its database", labelsResults);
  it("runs an entry of the history in its database", recallsTheDatabase);
  it("explains a parameter without a value", explainsAMissingParameter);
  it("shows plans and errors, and recalls statements", explainsAndRecalls);
  it("writes only after a confirmation", confirmsWrites);
  it("writes only to the database that it has shown", confirmsOnlyForTheShownDatabase);
  it("keeps its selection after a click in the confirmation", keepsTheSelectionAcrossAClick);
  it("cancels by its button, and by Escape outside the text area", cancelsStatements);
}
