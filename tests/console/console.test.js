// The console in a browser. The subjects share one cluster and one tab, so they run in one process.

import assert from "node:assert/strict";
import { after, afterEach, before, describe } from "node:test";

import { host, setUp, tab, tearDown } from "./fixture.js";
import access from "./subjects/access.js";
import changes from "./subjects/changes.js";
import databases from "./subjects/databases.js";
import editor from "./subjects/editor.js";
import failures from "./subjects/failures.js";
import statements from "./subjects/statements.js";
import tables from "./subjects/tables.js";

describe("the console", () => {
  before(setUp);
  after(tearDown);
  afterEach(async () => {
    const { errors, origins } = await tab.finishTest();
    assert.deepEqual(errors, [], "the browser's log");
    const others = origins.filter((origin) => origin !== host);
    assert.deepEqual(others, [], "requests to other origins");
  });
  describe("databases", databases);
  describe("tables", tables);
  describe("editor", editor);
  describe("statements", statements);
  describe("changes", changes);
  describe("access", access);
  // It is last, because it leaves the cluster degraded.
  describe("failures", failures);
});
