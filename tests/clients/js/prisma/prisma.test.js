// Prisma with its libSQL adapter, as it is published. All requests go to a follower.

import assert from "node:assert/strict";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";

import { PrismaLibSql } from "@prisma/adapter-libsql";
import { PrismaClient } from "@prisma/client";

import { transferDuringFailovers } from "../bank.js";
import { Cluster, PATIENCE } from "../nodes.js";
import { runProgram } from "../programs.js";
import { migrate } from "./example/migrate.js";

const EXAMPLE = new URL("example/main.js", import.meta.url);

/** @type {Cluster} */
let cluster;

before(async () => {
  cluster = await Cluster.start();
});
after(() => cluster?.close());

/** @param {string} url */
function connect(url) {
  const transactionOptions = { maxWait: PATIENCE, timeout: PATIENCE };
  const adapter = new PrismaLibSql({ url, intMode: "bigint" });
  return new PrismaClient({ adapter, transactionOptions });
}

test("Prisma's example migrates once", async () => {
  const environment = { DATABASE_URL: await cluster.follower() };
  assert.equal(await runProgram(EXAMPLE, environment), "1: 90\n2: 110\n");
  assert.equal(await runProgram(EXAMPLE, environment), "1: 80\n2: 120\n");
});

test("a migration in Prisma's form rebuilds two tables and keeps their child rows", async (context) => {
  const [project, previous] = [mkdtempSync(join(tmpdir(), "prisma-")), process.cwd()];
  process.chdir(project);
  context.after(() => {
    process.chdir(previous);
    rmSync(project, { recursive: true });
  });
  const tables = Object.entries({
    a: "(id INTEGER PRIMARY KEY)",
    b: "(id INTEGER PRIMARY KEY REFERENCES a ON DELETE CASCADE)",
    c: "(id INTEGER PRIMARY KEY REFERENCES b ON DELETE CASCADE)",
  });
  const creations = tables.map(
    ([name, columns]) => `CREATE TABLE ${name} ${columns}; INSERT INTO ${name} VALUES (1);`,
  );
  const rebuilds = tables.slice(0, 2).map(
    ([name, columns]) => `CREATE TABLE new_${name} ${columns};
      INSERT INTO new_${name} SELECT * FROM ${name};
      DROP TABLE ${name}; ALTER TABLE new_${name} RENAME TO ${name};`,
  );
  const url = await cluster.follower();
  mkdirSync("migrations");
  writeFileSync("migrations/1.sql", creations.join(""));
  await migrate({ url });
  writeFileSync(
    "migrations/2.sql",
    `PRAGMA defer_foreign_keys=ON; PRAGMA foreign_keys=OFF; ${rebuilds.join("")}
    PRAGMA foreign_keys=ON; PRAGMA defer_foreign_keys=OFF;`,
  );
  await migrate({ url });
  const prisma = connect(url);
  context.after(() => prisma.$disconnect());
  const joined = await prisma.$queryRaw`SELECT id FROM a JOIN b USING (id) JOIN c USING (id)`;
  assert.equal(/** @type {unknown[]} */ (joined).length, 1);
});

test("Prisma follows relations, rolls back, and reports violated constraints", async () => {
  const url = `${await cluster.follower()}/hrana/relations/`;
  await runProgram(EXAMPLE, { DATABASE_URL: url });
  const prisma = connect(url);
  const sent = { create: { id: "nested", target: 1, amount: 5 } };
  await prisma.account.create({ data: { id: 3, balance: 0, sent } });
  const include = { received: { select: { source: true, amount: true } } };
  const first = await prisma.account.findUnique({ where: { id: 1 }, include });
  assert.deepEqual(first, { id: 1, balance: 90, received: [{ source: 3, amount: 5 }] });

  const create = (/** @type {number} */ id) => prisma.account.create({ data: { id, balance: 0 } });
  await assert.rejects(prisma.$transaction([create(4), create(1)]), (error) => {
    assert.match(String(error), /UNIQUE constraint failed: accounts\.id/);
    // The adapter needs a numeric code for P2002, and libSQL's HTTP client never sets one.
    assert.notEqual(Object(error).code, "P2002");
    return true;
  });
  assert.equal(await prisma.account.count(), 3);
  await prisma.$disconnect();
});

test("Prisma converts values by their declared types", async () => {
  const prisma = connect(`${await cluster.follower()}/hrana/values/`);
  await prisma.$executeRaw`CREATE TABLE v (at DATETIME, yes BOOLEAN, big BIGINT, bytes BLOB)`;
  const row = { at: new Date(1e12), yes: true, big: 2n ** 63n - 1n, bytes: Uint8Array.of(0, 255) };
  await prisma.$executeRaw`INSERT INTO v VALUES (${row.at}, ${row.yes}, ${row.big}, ${row.bytes})`;
  assert.deepEqual(await prisma.$queryRaw`SELECT * FROM v`, [row]);
  await prisma.$disconnect();
});

test("Prisma keeps the sum through a failover", (context) =>
  transferDuringFailovers(context, cluster, (url) => {
    const prisma = connect(url);
    return {
      transaction: (work) =>
        prisma.$transaction((tx) =>
          work({
            balance: async (id) => (await tx.account.findUniqueOrThrow({ where: { id } })).balance,
            setBalance: (id, balance) => tx.account.update({ where: { id }, data: { balance } }),
            record: (data) => tx.transfer.create({ data }),
          }),
        ),
      close: () => prisma.$disconnect(),
    };
  }));
