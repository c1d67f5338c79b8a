// The console against three nodes with TLS and users. The tests share one tab, and run in order.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { dirname, join } from "node:path";
import { json } from "node:stream/consumers";
import { after, afterEach, before, describe, it } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Cluster, until } from "../clients/js/nodes.js";
import { Tab, launch } from "./browser.js";

const database = "shop.db";
const HOOKED = "webhook.db";
const PASSWORD = "pässword: 1";
const MARKUP = `<img src=x onerror=alert(1)>"'&amp;`;
const QUOTED = `"${MARKUP.replaceAll('"', '""')}"`;
/** A table of all positive integers. */
const ENDLESS = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n)";

/** @type {Cluster} */
let cluster;
/** @type {import("puppeteer-core").Browser} */
let browser;
/** @type {Tab} */
let tab;
/** The follower that serves the console, and a temporary directory. */
let [host, directory] = ["", ""];

/** The webhook's receiver rejects large requests, and fails all others while it is down. */
const receiver = http.createServer((request, response) => {
  const isLarge = Number(request.headers["content-length"]) > 1_000;
  response.statusCode = isReceiverDown ? 500 : isLarge ? 413 : 204;
  request.resume().on("end", () => response.end());
});
let isReceiverDown = false;

/**
 * Runs statements in a transaction, without the browser, and returns the first rows.
 * @param {(string | unknown[])[]} statements
 */
function execute(...statements) {
  return executeIn(database, ...statements);
}

/**
 * @param {string} database
 * @param {(string | unknown[])[]} statements
 */
async function executeIn(database, ...statements) {
  const options = { ca: readFileSync(cluster.authority), auth: `admin:${PASSWORD}` };
  const url = `${host}/db/request?transaction&database=${database}`;
  const request = https.request(url, { ...options, method: "POST" });
  const [response] = await once(request.end(JSON.stringify(statements)), "response");
  const { results } = /** @type {any} */ (await json(response));
  for (const { error } of results) assert.equal(error, undefined);
  return results[0].values;
}

async function setUp() {
  await once(receiver.listen(0, "127.0.0.1"), "listening");
  const { port } = /** @type {import("node:net").AddressInfo} */ (receiver.address());
  const options = ["--webhook", `http://127.0.0.1:${port}/`, "--webhook-database", HOOKED];
  options.push("--statement-timeout", "10min");
  cluster = await Cluster.start({ tls: true, options });
  [host, directory] = [await cluster.follower(), dirname(cluster.authority)];
  const password = ["--password-from", join(directory, "password")];
  writeFileSync(password[1], PASSWORD);
  cluster.command(["user", "add"], "root");
  cluster.command(["user", "add"], "admin", ...password, "--grant", "all");
  cluster.command(["user", "add"], "reader", ...password, "--grant", "read");
  await until("the follower knows the users", () => execute("SELECT 1"));
  await execute(
    "CREATE TABLE items (id INTEGER PRIMARY KEY, name TEXT)",
    `INSERT INTO items ${ENDLESS} SELECT i, 'item ' || i FROM n LIMIT 120`,
    `CREATE TABLE ${QUOTED} (${QUOTED})`,
    [`INSERT INTO ${QUOTED} VALUES (?)`, MARKUP],
  );
  await executeIn(HOOKED, "CREATE TABLE t (a)", "PRAGMA capture_changes = t");
  browser = await launch(join(directory, "127.0.0.1.pem"), directory);
  tab = await Tab.open(browser);
}

async function logsIn() {
  await tab.page.goto(host);
  await tab.logIn("admin", "wrong");
  await tab.see("[role=alert]", /password/);
  await tab.audit();
  await tab.logIn("admin", PASSWORD);
  await tab.see(".verdict h2", "Healthy");
  assert.equal((await tab.texts(".members tbody tr")).length, 3);
  const stored = "JSON.stringify([localStorage, sessionStorage, document.cookie])";
  assert.equal(await tab.page.evaluate(stored), '[{},{},""]');
}

async function pagesThroughRows() {
  await tab.press("Databases");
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
  await tab.press(MARKUP);
  for (const selector of [".table-card h2", ".grid th", ".grid td"])
    await tab.see(selector, MARKUP);
  await tab.press("Schema");
  await tab.see(".definition td", MARKUP);
  // A database cannot have such a name, but a link can.
  await tab.visit("data", { database: MARKUP });
  await tab.see(".empty p", `${MARKUP} does not exist, or you have no permission in it.`);
  assert.deepEqual(await tab.texts("main img"), []);
}

async function createsDatabasesOnlyOnRequest() {
  for (const view of ["data", "sql", "changes"]) {
    await tab.visit(view, { database: "typo.db" });
    await tab.see(".empty p", /^typo.db does not exist/);
  }
  await tab.press("New database");
  await tab.type("dialog input", "new.db");
  await tab.press("Create");
  await tab.see(".empty h2", "Capture is off");
  assert.deepEqual(await tab.texts(".heading option"), ["new.db", database, HOOKED]);
}

async function exportsExactValues() {
  await tab.visit("sql", { database });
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
  await tab.audit();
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

async function cancelsStatements() {
  await tab.run(`${ENDLESS} SELECT count(*) FROM n`);
  await tab.press("Cancel");
  await tab.see(".output", "Cancelled.");
}

async function cancelsLongTransactions() {
  await tab.run(`INSERT INTO items (name) ${ENDLESS} SELECT count(*) FROM n`);
  await tab.press("Run and write");
  await tab.press("Overview");
  await tab.press(`Cancel the transaction in ${database}`);
  await tab.press("Roll back");
  await tab.press("SQL editor");
  await tab.see("[role=alert]", /cancel/i);
  await execute("UPDATE items SET name = 'first' WHERE id = 1");
}

async function listsAndCancelsStatements() {
  const sql = `${ENDLESS} SELECT count(*) AS ${QUOTED} FROM n WHERE i <> 'secret'`;
  const options = { ca: readFileSync(cluster.authority), auth: `admin:${PASSWORD}` };
  // The read runs on the leader, and the console on a follower.
  const parameters = new URLSearchParams({ database, level: "weak", q: sql });
  const responded = once(https.get(`${host}/db/query?${parameters}`, options), "response");
  await tab.press("Statements");
  await tab.see(".running .statement", /AS "<img src=x onerror.* WHERE i <> \?$/);
  await tab.see(".totals .statement", "UPDATE items SET name = ? WHERE id = ?");
  await tab.audit();
  await tab.press(`Cancel the statement in ${database}`);
  await tab.press("Stop");
  const [response] = await responded;
  assert.match(JSON.stringify(await json(response)), /an operator has stopped the statement/);
}

async function showsChanges() {
  await tab.press("Changes");
  await tab.press("Turn on capture");
  await tab.press("Turn on");
  await tab.see(".feed-card .state", "Live");
  await execute(
    "INSERT INTO items VALUES (9007199254740993, x'00ff')",
    "UPDATE items SET name = NULL WHERE id = 1",
    "DELETE FROM items WHERE id = 2",
    [`INSERT INTO ${QUOTED} VALUES (?), (2.0)`, MARKUP],
  );
  await tab.see(".feed-card .hint", "5 changes");
  assert.deepEqual(await tab.texts(".fields"), [
    "id9007199254740993namex'00ff'",
    "id1namefirst→NULL",
    "id2nameitem 2",
    `rowid2${MARKUP}${MARKUP}`,
    `rowid3${MARKUP}2.0`,
  ]);
  await tab.press("Pause");
  await execute("ALTER TABLE items ADD COLUMN price REAL");
  await tab.press("Resume");
  await tab.see(".feed li:first-child code", /price REAL/);
  await tab.see(".feed-card .hint", "6 changes");
  await tab.audit();
  await execute(`INSERT INTO ${QUOTED} ${ENDLESS} SELECT i FROM n LIMIT 300`);
  await tab.see(".feed-card .hint", /^306 changes/);
  assert.equal((await tab.texts(".feed li")).length, 200);
  await tab.press("Databases");
  await tab.see(".tables footer", "Capture is on");
  assert.deepEqual(await tab.texts(".links a"), [MARKUP, "items"]);
}

async function capturesNamesThatNeedQuotes() {
  const names = ["order items", "order-lines", "off", "a, b", `it's "x"`, "*", "", "É", "é"];
  const quoted = names.map((name) => `"${name.replaceAll('"', '""')}"`);
  await executeIn("new.db", ...quoted.map((name) => `CREATE TABLE ${name} (${name})`));
  await tab.visit("changes", { database: "new.db" });
  await tab.press("Turn on capture");
  await tab.page.click("dialog input");
  const stored = "SELECT CAST(data AS TEXT) ->> 'tables' FROM _ringlite_changes WHERE id = 0";
  for (const chosen of [["off"], ["*"], names.slice(0, -1)]) {
    await tab.see("dialog label", '"a, b"');
    await tab.page.$$eval(
      "dialog .choices input",
      (boxes, all) =>
        boxes.forEach((box) => box.checked !== all.includes(box.value) && box.click()),
      chosen,
    );
    await tab.press(chosen[0] === "off" ? "Turn on" : "Save");
    await tab.see(".section-title strong", chosen.length === 1 ? chosen[0] : /"a, b"/);
    const [[tables]] = await executeIn("new.db", stored);
    assert.deepEqual(JSON.parse(tables).sort(), [...chosen].sort());
    await tab.press("Choose tables");
  }
  await tab.see("dialog label", "é");
  assert.deepEqual(await tab.texts("dialog .choices label:not(:has(:checked))"), ["é"]);
  await tab.press("Cancel");
  await tab.page.select(".feed-card select", '""');
  await tab.see(".feed-card .state", "Live");
  await executeIn("new.db", ...quoted.map((name, at) => `INSERT INTO ${name} VALUES (${at})`));
  await tab.see(".feed-card .hint", "1 change");
  for (const [index, table] of names.entries()) {
    await tab.visit("data", { database: "new.db", table });
    if (index === 0) await tab.press("Rows");
    await tab.see(".grid td", String(index));
  }
}

async function showsLargeValues() {
  await executeIn(
    "new.db",
    "CREATE TABLE photos (id INTEGER PRIMARY KEY, text, jpeg)",
    `INSERT INTO photos ${ENDLESS} SELECT i, 'photo', zeroblob(1500000) FROM n LIMIT 51`,
    `UPDATE photos SET text = printf('%.*c', 300, 'é') || id WHERE id < 3`,
    "PRAGMA capture_changes = photos",
  );
  await tab.visit("changes", { database: "new.db" });
  await tab.see(".feed-card .state", "Live");
  await executeIn("new.db", "INSERT INTO photos (text) VALUES (printf('%.*c', 6000000, '\"'))");
  await tab.see(".feed .value small", "5.72 MiB");
  await tab.visit("data", { database: "new.db", table: "photos" });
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
  await executeIn("new.db", "DELETE FROM photos WHERE id = 2");
  await tab.page.click(".grid button.value");
  await tab.see("dialog [role=alert]", /row has changed/);
  await tab.press("Close");
}

async function showsWebhook() {
  await tab.press("Overview");
  await tab.see(".webhook div", "Lost changesNone");
  await executeIn(HOOKED, "INSERT INTO t VALUES (zeroblob(1000))");
  await tab.see(".webhook div", "Lost changesAt least 1");
  await tab.see(".webhook div", /^Last lossThe receiver rejected a row as too large/);
  await tab.see(".notice", /has lost changes/);
  isReceiverDown = true;
  await executeIn(HOOKED, "INSERT INTO t VALUES (1)");
  await tab.see(".webhook div", /^ErrorThe receiver responds with status 500/);
  await tab.see(".webhook div", /^Lag\d+ s · 1 batch$/);
  await tab.audit();
}

async function showsFailover() {
  await tab.press("Overview");
  await tab.see(".verdict h2", "Healthy");
  const [old] = await tab.texts(".members tr:has(.accent) .member > span");
  assert.notEqual(`https://${old}`, host);
  await cluster.kill(`https://${old}`);
  await tab.see(".mark", /^Node \d+ elected$/);
  await tab.see(".verdict h2", "Degraded");
  await tab.see(".members tr", new RegExp(`${old}VoterUnreachable`));
  await tab.see(".members tr", /LeaderReachable/);
  await until("the charts show commits", async () => {
    await execute("UPDATE items SET price = random() WHERE id = 1");
    await sleep(200);
    return (await tab.texts(".latest")).every((text) => /[1-9]/.test(text));
  });
  await tab.audit();
}

async function limitsReaders() {
  await Promise.all([tab.page.waitForNavigation(), tab.press("Log out")]);
  await tab.logIn("reader", PASSWORD);
  await tab.see(".account span", "reader");
  await tab.visit("statements");
  await tab.see(".empty h2", "Permission denied");
  await tab.visit("sql", { database });
  await tab.see(".entries", "No statements yet");
  await tab.run("SELECT name FROM items WHERE id = 7");
  await tab.see(".grid td", "item 7");
  await tab.run("DELETE FROM items");
  await tab.see("[role=alert]", /^not authorized: user "reader"/);
}

async function cannotBeFramed() {
  const server = http.createServer((_, response) => {
    response.setHeader("Content-Type", "text/html");
    response.end(`<link rel="icon" href="data:,"><iframe src="${host}/"></iframe>`);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  try {
    const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
    await tab.page.goto(`http://127.0.0.1:${port}/`);
    await until("the browser blocks the frame", async () =>
      /frame-ancestors/.test(`${tab.errors}`),
    );
    assert.match(tab.page.frames()[1].url(), /^chrome-error:/);
  } finally {
    server.close();
    server.closeAllConnections();
  }
  tab.errors = [];
  tab.origins.clear();
}

describe("the console", () => {
  before(setUp);
  after(async () => {
    await browser?.close();
    await cluster?.close();
    receiver.close();
  });
  afterEach(() => {
    assert.deepEqual(tab.errors.splice(0), [], "the browser's log");
    const others = [...tab.origins].filter((origin) => origin !== host);
    assert.deepEqual(others, [], "requests to other origins");
  });
  it("rejects a wrong password, and does not store the right one", logsIn);
  it("pages through and sorts rows, and shows their schema", pagesThroughRows);
  it("shows markup in names and values as text", showsMarkupAsText);
  it("creates a database only on request", createsDatabasesOnlyOnRequest);
  it("shows and exports values exactly", exportsExactValues);
  it("shows plans and errors, and recalls statements", explainsAndRecalls);
  it("writes only after a confirmation", confirmsWrites);
  it("cancels a statement", cancelsStatements);
  it("cancels a long-running transaction", cancelsLongTransactions);
  it("lists statements without their values, and cancels one", listsAndCancelsStatements);
  it("shows changes as they commit, and resumes without gaps", showsChanges);
  it("captures and shows tables whose names need quotes", capturesNamesThatNeedQuotes);
  it("shortens large values, and reads more of one on request", showsLargeValues);
  it("shows that a killed leader is replaced", showsFailover);
  it("shows the webhook's lag, errors and losses", showsWebhook);
  it("lets a read-only user read but not write", limitsReaders);
  it("cannot be framed by another origin", cannotBeFramed);
});
