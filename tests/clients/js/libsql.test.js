// libSQL's client for JavaScript, and Drizzle and Kysely on top of it, as they are published. All
// requests go to a follower.

import assert from "node:assert/strict";
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";

import { createClient } from "@libsql/client";
import { LibsqlDialect } from "@libsql/kysely-libsql";
import { eq } from "drizzle-orm";
import { drizzle } from "drizzle-orm/libsql";
import { migrate } from "drizzle-orm/libsql/migrator";
import { Kysely } from "kysely";
import { Migrator } from "kysely/migration";

import { explain, transferDuringFailovers } from "./bank.js";
import { accounts, transfers } from "./example/schema.js";
import { Cluster } from "./nodes.js";
import { runProgram } from "./programs.js";

/** @typedef {import("@libsql/client").Client} Client */
/** @typedef {import("@libsql/client").Transaction} Transaction */
/** @typedef {import("./bank.js").Transfer} Transfer */

const EXAMPLE = new URL("example/main.js", import.meta.url);

/** @type {Cluster} */
let cluster;
let databases = 0;

before(async () => {
  cluster = await Cluster.start();
});
after(() => cluster?.close());

/** The URL of a new database. */
async function newDatabase() {
  return `${await cluster.follower()}/hrana/test-${databases++}/`;
}

/** A client of a new database with the table `t`. */
async function clientWithTable() {
  const client = createClient({ url: await newDatabase() });
  await client.execute("CREATE TABLE t (id INTEGER PRIMARY KEY, name TEXT UNIQUE)");
  return client;
}

/**
 * @param {Client | Transaction} client
 * @param {import("@libsql/client").InStatement} statement
 */
async function rows(client, statement) {
  return (await client.execute(statement)).rows.map((row) => Array.from(row));
}

test("execute returns columns, counts and row ids", async () => {
  const client = await clientWithTable();
  const inserted = await client.execute("INSERT INTO t VALUES (7, ?), (8, ?)", ["a", "b"]);
  assert.deepEqual([inserted.rowsAffected, inserted.lastInsertRowid], [2, 8n]);
  const returned = await client.execute("INSERT INTO t (name) VALUES ('c') RETURNING id");
  assert.deepEqual([returned.rows[0].id, returned.rowsAffected], [9, 1]);
  assert.equal(returned.lastInsertRowid, 9n);
  const sql = "SELECT id, name, $c AS c FROM t WHERE id IN (:a, @b) ORDER BY id";
  const selected = await client.execute(sql, { a: 7, "@b": 9, c: 0.5 });
  assert.deepEqual(selected.columns, ["id", "name", "c"]);
  assert.deepEqual(selected.columnTypes, ["INTEGER", "TEXT", ""]);
  assert.deepEqual({ ...selected.rows[1] }, { id: 9, name: "c", c: 0.5 });
  assert.deepEqual((await client.execute("SELECT name FROM t WHERE 0")).columns, ["name"]);
});

test("values survive a round trip", async () => {
  const client = createClient({ url: await newDatabase(), intMode: "bigint" });
  await client.execute("CREATE TABLE v (value)");
  const integers = [0n, -(2n ** 63n), 2n ** 63n - 1n];
  const floats = [0.1, 3, -1e-300, Number.MAX_VALUE, Number.MIN_VALUE, 0.1 + 0.2];
  const strings = ["", 'é "\\\n\u{1F980}', "a\0b", "x".repeat(200_000)];
  const blobs = [0, 1, 2, 3, 70_000].map((length) => Uint8Array.from({ length }, (_, at) => ~at));
  const values = [null, ...integers, ...floats, ...strings, ...blobs.map((blob) => blob.buffer)];
  await client.batch(values.map((value) => ({ sql: "INSERT INTO v VALUES (?)", args: [value] })));
  assert.deepEqual((await rows(client, "SELECT value FROM v ORDER BY rowid")).flat(), values);
});

test("errors have SQLite's codes", async () => {
  const client = await clientWithTable();
  await client.execute("INSERT INTO t VALUES (1, 'a')");
  for (const [sql, code, message] of /** @type {const} */ ([
    ["INSERT INTO t VALUES (2, 'a')", "SQLITE_CONSTRAINT", /UNIQUE constraint failed: t\.name/],
    ["SELECT * FROM missing", "SQLITE_ERROR", /no such table: missing/],
    ["SELEC 1", "SQLITE_ERROR", /syntax error/],
    ["SELECT 1; SELECT 2", "SQL_MANY_STATEMENTS", /statement/],
    ["SELECT ?", "ARGS_INVALID", /takes 1/],
  ])) {
    await assert.rejects(client.execute(sql), { code, message }, sql);
  }
});

test("a batch is atomic", async () => {
  const client = await clientWithTable();
  const insert = (/** @type {string} */ name) => ({
    sql: "INSERT INTO t (name) VALUES (?)",
    args: [name],
  });
  const results = await client.batch([insert("a"), insert("b"), "SELECT count(*) FROM t"], "write");
  assert.deepEqual([results[1].lastInsertRowid, results[2].rows[0][0]], [2n, 2]);
  const failure = { code: "SQLITE_CONSTRAINT", statementIndex: 1 };
  await assert.rejects(client.batch([insert("c"), insert("a")]), failure);
  await assert.rejects(client.batch([insert("d")], "read"), { code: "SQLITE_READONLY" });
  assert.deepEqual(await rows(client, "SELECT name FROM t ORDER BY id"), [["a"], ["b"]]);
});

test("executeMultiple stops at the first error, and rolls back an open transaction", async () => {
  const client = await clientWithTable();
  const script =
    "INSERT INTO t VALUES (1, 'a;'); SELECT * FROM missing; INSERT INTO t VALUES (2, 2)";
  await assert.rejects(client.executeMultiple(script), /no such table/);
  await client.executeMultiple("BEGIN; INSERT INTO t VALUES (3, 'c')");
  await client.executeMultiple("BEGIN; INSERT INTO t VALUES (4, 'd'); COMMIT; -- done");
  assert.deepEqual(await rows(client, "SELECT id FROM t ORDER BY id"), [[1], [4]]);
});

test("migrate switches foreign keys off for its own statements only", async () => {
  const client = await clientWithTable();
  const orphan = "INSERT INTO child VALUES (1)";
  await client.migrate(["CREATE TABLE child (parent REFERENCES t)", orphan]);
  await assert.rejects(client.execute(orphan), /FOREIGN KEY/);
  await assert.rejects(client.migrate(["DROP TABLE child", "SELEC"]), /syntax error/);
  assert.deepEqual(await rows(client, "SELECT * FROM child"), [[1]]);
});

for (const mode of /** @type {const} */ (["write", "deferred"])) {
  test(`a ${mode} transaction is isolated, and survives a failed statement`, async () => {
    const client = await clientWithTable();
    for (const end of /** @type {const} */ (["rollback", "close", "commit"])) {
      const transaction = await client.transaction(mode);
      await transaction.execute("INSERT INTO t VALUES (1, 'a')");
      await assert.rejects(transaction.execute("INSERT INTO t VALUES (2, 'a')"), /UNIQUE/);
      await transaction.batch(["INSERT INTO t VALUES (2, 'b')"]);
      await transaction.executeMultiple("SAVEPOINT s; DELETE FROM t; ROLLBACK TO s");
      assert.deepEqual(await rows(transaction, "SELECT count(*) FROM t"), [[2]]);
      assert.deepEqual(await rows(client, "SELECT count(*) FROM t"), [[0]]);
      await transaction[end]();
    }
    assert.deepEqual(await rows(client, "SELECT count(*) FROM t"), [[2]]);
  });
}

test("a read transaction keeps its snapshot and cannot write", async () => {
  const client = await clientWithTable();
  const transaction = await client.transaction("read");
  assert.deepEqual(await rows(transaction, "SELECT id FROM t"), []);
  await client.execute("INSERT INTO t VALUES (1, 'a')");
  assert.deepEqual(await rows(transaction, "SELECT id FROM t"), []);
  await assert.rejects(transaction.execute("DELETE FROM t"), { code: "SQLITE_READONLY" });
  await transaction.commit();
});

test("a deferred transaction conflicts only if its reads have changed", async () => {
  const client = await clientWithTable();
  const [stale, current] = [
    await client.transaction("deferred"),
    await client.transaction("deferred"),
  ];
  await stale.execute("SELECT name FROM t WHERE id = 1");
  await current.execute("SELECT count(*) FROM t WHERE id = 2");
  await client.execute("INSERT INTO t VALUES (1, 'a')");
  await assert.rejects(stale.execute("INSERT INTO t VALUES (3, 'c')"), { code: "SQLITE_BUSY" });
  await stale.rollback();
  await current.execute("INSERT INTO t VALUES (2, 'b')");
  await current.commit();
  assert.deepEqual(await rows(client, "SELECT id FROM t ORDER BY id"), [[1], [2]]);
});

test("the URL selects the database", async () => {
  const host = await cluster.follower();
  const at = (/** @type {string} */ path) => createClient({ url: host + path });
  await at("").execute("CREATE TABLE root (x)");
  assert.deepEqual(await rows(at("/hrana/main.db/"), "SELECT * FROM root"), []);
  await assert.rejects(at("/hrana/other/").execute("SELECT * FROM root"), /no such table/);
  await assert.rejects(at("/hrana/other").execute("SELECT 1"), /must end with a slash/);
});

test("a token has the permissions of its user", async (context) => {
  const secure = await Cluster.start({ tls: true });
  context.after(() => secure.close());
  const url = `${await secure.follower()}/hrana/bank/`;
  secure.command(["user", "add"], "root");
  secure.command(["cluster", "create"], "bank");
  const addUser = (/** @type {string} */ name, /** @type {string} */ permissions) => {
    const options = ["--token", "--grant", permissions, "--on", "bank"];
    return `${name}:${secure.command(["user", "add"], name, ...options).trim()}`;
  };
  // Node.js reads its trusted CAs only at startup, so the client needs a process of its own.
  const environment = { DATABASE_URL: url, NODE_EXTRA_CA_CERTS: secure.authority };
  const run = (/** @type {string} */ token) =>
    runProgram(EXAMPLE, { ...environment, DATABASE_TOKEN: token });
  const [output] = await Promise.all([
    run(addUser("app", "read,write,schema")),
    assert.rejects(run(addUser("report", "read")), /SQLITE_AUTH/),
    assert.rejects(run("app:wrong"), /401|SQLITE_AUTH/),
  ]);
  assert.equal(output, "1: 90\n2: 110\n");
});

test("Drizzle's example rebuilds a table and keeps its child rows", async (context) => {
  const folder = mkdtempSync(join(tmpdir(), "ringlite-migrations-"));
  context.after(() => rmSync(folder, { recursive: true }));
  cpSync(new URL("migrations", EXAMPLE), folder, { recursive: true });
  const path = join(folder, "meta", "_journal.json");
  const journal = JSON.parse(readFileSync(path, "utf8"));
  writeFileSync(path, JSON.stringify({ ...journal, entries: journal.entries.slice(0, 1) }));
  const url = await newDatabase();
  const db = drizzle(url);
  await migrate(db, { migrationsFolder: folder });
  await db.insert(accounts).values([1, 2].map((id) => ({ id, balance: 50 })));
  await db.insert(transfers).values({ id: "old", source: 1, target: 2, amount: 0 });

  assert.equal(await runProgram(EXAMPLE, { DATABASE_URL: url }), "1: 40\n2: 60\n");
  assert.equal(await db.$count(transfers), 2);
  const overdraft = db.update(accounts).set({ balance: -1 });
  await assert.rejects(overdraft, (error) => /no_overdraft/.test(explain(error)));
  await migrate(db, { migrationsFolder: fileURLToPath(new URL("migrations", EXAMPLE)) });
  assert.deepEqual(await rows(db.$client, "SELECT count(*) FROM __drizzle_migrations"), [[2]]);
  await db.delete(accounts).where(eq(accounts.id, 1));
  assert.equal(await db.$count(transfers), 0);
});

test("Drizzle nests transactions", async () => {
  const db = drizzle(await newDatabase());
  await db.run("CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER)");
  await db.transaction(async (outer) => {
    await outer.insert(accounts).values({ id: 1, balance: 1 });
    const nested = outer.transaction(async (inner) => {
      await inner.delete(accounts);
      inner.rollback();
    });
    await assert.rejects(nested, /Rollback/);
  });
  assert.deepEqual(await db.select().from(accounts), [{ id: 1, balance: 1 }]);
});

/**
 * @param {string} url
 * @returns {Kysely<{ accounts: { id: number, balance: number }, transfers: Transfer }>}
 */
function kysely(url) {
  return new Kysely({ dialect: new LibsqlDialect({ url }) });
}

test("Kysely migrates and introspects", async () => {
  const db = kysely(await newDatabase());
  /** @type {import("kysely/migration").Migration} */
  const first = {
    up: ({ schema }) =>
      schema
        .createTable("accounts")
        .addColumn("id", "integer", (column) => column.primaryKey())
        .addColumn("balance", "integer")
        .execute(),
  };
  const migrator = new Migrator({ db, provider: { getMigrations: async () => ({ first }) } });
  assert.equal((await migrator.migrateToLatest()).results?.[0].status, "Success");
  assert.deepEqual(await migrator.migrateToLatest(), { results: [] });
  const [{ name, columns }] = await db.introspection.getTables();
  assert.deepEqual([name, ...columns.map((column) => column.name)], ["accounts", "id", "balance"]);
  const [inserted] = await db.insertInto("accounts").values({ id: 4, balance: 1 }).execute();
  assert.deepEqual([inserted.insertId, inserted.numInsertedOrUpdatedRows], [4n, 1n]);
  await db.destroy();
});

for (const mode of /** @type {const} */ (["write", "deferred"])) {
  test(`${mode} transactions keep the sum through a failover`, (context) =>
    transferDuringFailovers(context, cluster, (url) => {
      const client = createClient({ url });
      return {
        async transaction(work) {
          const tx = await client.transaction(mode);
          /** @type {(sql: string, ...args: (number | string)[]) => Promise<unknown[][]>} */
          const run = (sql, ...args) => rows(tx, { sql, args });
          try {
            await work({
              balance: async (id) =>
                Number((await run("SELECT balance FROM accounts WHERE id = ?", id))[0][0]),
              setBalance: (id, balance) =>
                run("UPDATE accounts SET balance = ? WHERE id = ?", balance, id),
              record: ({ id, source, target, amount }) =>
                run("INSERT INTO transfers VALUES (?, ?, ?, ?)", id, source, target, amount),
            });
            await tx.commit();
          } finally {
            tx.close();
          }
        },
        close: () => client.close(),
      };
    }));
}

test("Drizzle keeps the sum through a failover", (context) =>
  transferDuringFailovers(context, cluster, (url) => {
    const db = drizzle(url);
    return {
      transaction: (work) =>
        db.transaction((tx) =>
          work({
            balance: async (id) =>
              (await tx.select().from(accounts).where(eq(accounts.id, id)))[0].balance,
            setBalance: (id, balance) =>
              tx.update(accounts).set({ balance }).where(eq(accounts.id, id)),
            record: (transfer) => tx.insert(transfers).values(transfer),
          }),
        ),
      close: () => db.$client.close(),
    };
  }));

test("Kysely keeps the sum through a failover", (context) =>
  transferDuringFailovers(context, cluster, (url) => {
    const db = kysely(url);
    return {
      transaction: (work) =>
        db.transaction().execute((tx) =>
          work({
            async balance(id) {
              const query = tx.selectFrom("accounts").select("balance").where("id", "=", id);
              return (await query.executeTakeFirstOrThrow()).balance;
            },
            setBalance: (id, balance) =>
              tx.updateTable("accounts").set({ balance }).where("id", "=", id).execute(),
            record: (transfer) => tx.insertInto("transfers").values(transfer).execute(),
          }),
        ),
      close: () => db.destroy(),
    };
  }));
