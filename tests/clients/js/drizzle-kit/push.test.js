// `drizzle-kit push`, which sends each statement in a stream of its own.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

import { createClient } from "@libsql/client";

import { Cluster, PATIENCE } from "../nodes.js";

const MODULES = fileURLToPath(new URL("node_modules", import.meta.url));

/**
 * Pushes a schema in which the names of authors and of shelves have these modifiers.
 * @param {string} project
 * @param {string} url
 * @param {string} modifiers
 */
async function push(project, url, modifiers) {
  const config = {
    dialect: "sqlite",
    schema: "./schema.js",
    dbCredentials: { url },
    tablesFilter: ["!_ringlite_*"],
  };
  writeFileSync(join(project, "drizzle.config.json"), JSON.stringify(config));
  const schema = `import { integer, sqliteTable, text } from "drizzle-orm/sqlite-core";
    export const author = sqliteTable("author", {
      id: integer().primaryKey(), name: text()${modifiers} });
    export const shelf = sqliteTable("shelf", {
      id: integer().primaryKey(), name: text()${modifiers} });
    export const book = sqliteTable("book", {
      shelf: integer().references(() => shelf.id, { onDelete: "cascade" }),
      author: integer().references(() => author.id, { onDelete: "cascade" }) });`;
  writeFileSync(join(project, "schema.js"), schema);
  const command = [join(MODULES, "drizzle-kit", "bin.cjs"), "push", "--force"];
  const options = { cwd: project, timeout: PATIENCE };
  const { stdout, stderr } = await promisify(execFile)(process.execPath, command, options);
  assert.match(stdout, /Changes applied/, stderr);
}

test("a push rebuilds two tables and keeps their child rows", async (context) => {
  const cluster = await Cluster.start();
  context.after(() => cluster.close());
  // There the schema finds its imports.
  const project = mkdtempSync(join(MODULES, ".project-"));
  context.after(() => rmSync(project, { recursive: true }));
  const url = await cluster.follower();
  const client = createClient({ url });
  await push(project, url, "");
  await client.executeMultiple(`PRAGMA capture_changes = '*';
    INSERT INTO author VALUES (1, 'a'); INSERT INTO shelf VALUES (1, 'a');
    INSERT INTO book VALUES (1, 1), (1, 1)`);
  await push(project, url, ".notNull()");
  const { rows } = await client.execute(`SELECT count(*),
    (SELECT "notnull" FROM pragma_table_info('author') WHERE name = 'name'),
    (SELECT "notnull" FROM pragma_table_info('shelf') WHERE name = 'name'),
    (SELECT count(*) FROM sqlite_schema) FROM book`);
  assert.deepEqual(Array.from(rows[0]), [2, 1, 1, 4]);
});
