// The change stream, and the capture settings.

import assert from "node:assert/strict";
import { it } from "node:test";

import { ENDLESS, MARKUP, QUOTED, cluster, database, execute, executeIn, tab } from "../fixture.js";

const CREATE_TABLES = ["a", "b", "c", "d"].map((table) => `CREATE TABLE ${table} (n)`);

/** @param {string} name A database. */
async function capturedIn(name) {
  const sql = "SELECT CAST(data AS TEXT) ->> 'tables' FROM _ringlite_changes WHERE id = 0";
  return JSON.parse((await executeIn(name, sql))[0][0])?.sort();
}

/**
 * Creates a database with the tables a to d, and shows its changes.
 * @param {string} name
 * @param {string} captured
 */
async function openCapturing(name, captured) {
  await executeIn(name, ...CREATE_TABLES, `PRAGMA capture_changes = '${captured}'`);
  await tab.visit("changes", { database: name });
  await tab.see(".feed-card .state", "Live");
}

/** @param {string} label A checkbox of the dialog. */
async function toggle(label) {
  await tab.see("dialog label", label);
  await tab.page.$$eval(
    "dialog label",
    (all, text) => all.find((at) => at.textContent === text)?.click(),
    label,
  );
}

async function showsChanges() {
  await tab.visit("changes", { database });
  await execute("UPDATE items SET name = 'first' WHERE id = 1");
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

async function keepsTheTablesOfOthers() {
  await openCapturing("merged.db", "a, d");
  await tab.press("Choose tables");
  await executeIn("merged.db", "PRAGMA capture_changes = 'a, b, d'");
  await toggle("c");
  await toggle("d");
  await tab.press("Save");
  await tab.see(".section-title strong", /c/);
  assert.deepEqual(await capturedIn("merged.db"), ["a", "b", "c"]);
}

async function keepsATableThatIsNew() {
  await openCapturing("grown.db", "*");
  await tab.press("Choose tables");
  await toggle("All tables, also new ones");
  await toggle("d");
  await executeIn("grown.db", "CREATE TABLE e (n)");
  await tab.press("Save");
  await tab.see(".section-title strong", /c/);
  assert.deepEqual(await capturedIn("grown.db"), ["a", "b", "c", "e"]);
}

async function keepsATableThatIsRebuilt() {
  await openCapturing("rebuilt.db", "a, d");
  await tab.press("Choose tables");
  await toggle("c");
  await executeIn("rebuilt.db", "DROP TABLE d");
  await tab.press("Save");
  await tab.see("dialog [role=alert]", /^Cannot capture "d"/);
  await tab.press("Close");
  assert.deepEqual(await capturedIn("rebuilt.db"), ["a", "d"]);
  await tab.press("Choose tables");
  await toggle("d");
  await tab.press("Save");
  await tab.see(".section-title strong", "a");
}

async function showsANewStreamFromItsStart() {
  tab.expectedErrors = /status of 4(00|04|10)/;
  await openCapturing("again.db", "a");
  await executeIn("again.db", "PRAGMA capture_changes = OFF");
  await executeIn("again.db", "PRAGMA capture_changes = 'b'", "INSERT INTO b VALUES (7)");
  await tab.see(".feed .fields", /n7$/);
  cluster.command(["cluster", "drop"], "again.db", "--yes");
  const turnOn = "PRAGMA capture_changes = 'b'";
  await executeIn("again.db", ...CREATE_TABLES, turnOn, "INSERT INTO b VALUES (8)");
  await tab.see(".feed .fields", /n8$/);
}

async function disconnectsWhileHidden() {
  await openCapturing("hidden.db", "*");
  const front = await tab.page.browser().newPage();
  try {
    await tab.see(".feed-card .state", "Connecting");
    await executeIn("hidden.db", "INSERT INTO a VALUES (1)");
  } finally {
    await front.close();
    await tab.page.bringToFront();
  }
  await tab.seeAll(".feed strong", ["a"]);
}

async function rejectsConflictingSettings() {
  await openCapturing("conflict.db", "a");
  for (const [open, accept, other, expected] of /** @type {const} */ ([
    ["Turn off", "Turn off", "a, b", ["a", "b"]],
    ["Choose tables", "Save", "*", undefined],
  ])) {
    await tab.press(open);
    await executeIn("conflict.db", `PRAGMA capture_changes = '${other}'`);
    await tab.press(accept);
    await tab.see("dialog [role=alert]", /^Another client has changed the capture settings/);
    await tab.press("Close");
    await tab.see(".section-title strong", other.replace("*", "all tables"));
    assert.deepEqual(await capturedIn("conflict.db"), expected);
  }
  await tab.press("Turn off");
  await tab.see("dialog h2", "Turn capture off?");
  await tab.press("Turn off");
  await tab.see(".empty h2", "Capture is off");
}

async function sparesAnotherStream() {
  tab.expectedErrors = /status of 40[04]/;
  const name = "restarted.db";
  const turnOn = "PRAGMA capture_changes = 'a'";
  await openCapturing(name, "a");
  const replaceDatabase = async () => {
    cluster.command(["cluster", "drop"], name, "--yes");
    await executeIn(name, ...CREATE_TABLES, turnOn);
  };
  const replaceStream = async () => {
    await executeIn(name, "PRAGMA capture_changes = OFF");
    await executeIn(name, turnOn);
  };
  for (const replace of [replaceDatabase, replaceStream]) {
    await tab.press("Turn off");
    await replace();
    await tab.press("Turn off");
    await tab.see("dialog [role=alert]", /^Another client has changed the capture settings/);
    await tab.press("Close");
    assert.deepEqual(await capturedIn(name), ["a"]);
    await tab.visit("overview");
    await tab.visit("changes", { database: name });
  }
}

async function omitsVirtualTables() {
  await executeIn("virtual.db", "CREATE VIRTUAL TABLE search USING fts5(text)");
  await openCapturing("virtual.db", "*");
  await tab.press("Choose tables");
  await tab.seeAll("dialog .choices label", ["a", "b", "c", "d"]);
  await tab.press("Cancel");
  for (const [table, badge] of [
    ["a", "Captured"],
    ["search", "Virtual"],
    ["search_data", "Shadow"],
  ]) {
    await tab.visit("data", { database: "virtual.db", table });
    await tab.seeAll(".table-card header .badge", [badge]);
  }
}

async function keepsShownChanges() {
  await openCapturing("kept.db", "*");
  await executeIn("kept.db", "INSERT INTO a VALUES (1)", "INSERT INTO b VALUES (2)");
  await tab.seeAll(".feed strong", ["a", "b"]);
  await tab.page.select(".feed-card select", '"b"');
  await tab.seeAll(".feed strong", ["b"]);
  await tab.page.select(".feed-card select", "null");
  await tab.seeAll(".feed strong", ["a", "b"]);
  await tab.press("Overview");
  await tab.see("h1", "Overview");
  await executeIn("kept.db", "INSERT INTO c VALUES (3)");
  await tab.press("Changes");
  await tab.seeAll(".feed strong", ["c", "a", "b"]);
  await executeIn("kept.db", "INSERT INTO d VALUES (printf('%.*c', 6000000, '\"'))");
  await tab.see(".feed .value small", "5.72 MiB");
}

async function capturesNamesThatNeedQuotes() {
  const names = ["order items", "order-lines", "off", "a, b", `it's "x"`, "*", "", "É", "é"];
  const quoted = names.map((name) => `"${name.replaceAll('"', '""')}"`);
  await executeIn("names.db", ...quoted.map((name) => `CREATE TABLE ${name} (${name})`));
  await tab.visit("changes", { database: "names.db" });
  await tab.press("Turn on capture");
  await tab.see("dialog h2", "Capture changes");
  await tab.page.click("dialog input");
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
    assert.deepEqual(await capturedIn("names.db"), [...chosen].sort());
    await tab.press("Choose tables");
  }
  await tab.see("dialog label", "é");
  assert.deepEqual(await tab.texts("dialog .choices label:not(:has(:checked))"), ["é"]);
  await tab.press("Cancel");
  await tab.page.select(".feed-card select", '""');
  await tab.see(".feed-card .state", "Live");
  await executeIn("names.db", ...quoted.map((name, at) => `INSERT INTO ${name} VALUES (${at})`));
  await tab.see(".feed-card .hint", "1 change");
  for (const [index, table] of names.entries()) {
    await tab.visit("data", { database: "names.db", table });
    await tab.see(".grid td", String(index));
  }
}

export default function register() {
  it("shows changes as they commit, and resumes without gaps", showsChanges);
  it("keeps the tables that another client has added", keepsTheTablesOfOthers);
  it("keeps a table that another client has created", keepsATableThatIsNew);
  it("stops capturing a dropped table only on request", keepsATableThatIsRebuilt);
  it("shows a new stream from its start", showsANewStreamFromItsStart);
  it("disconnects in a hidden tab, and resumes without a gap", disconnectsWhileHidden);
  it("rejects a choice that would undo another client's", rejectsConflictingSettings);
  it("does not turn off a stream that it has not shown", sparesAnotherStream);
  it("neither offers nor labels virtual tables as captured", omitsVirtualTables);
  it("keeps its changes across a filter and another view", keepsShownChanges);
  it("captures and shows tables whose names need quotes", capturesNamesThatNeedQuotes);
}
