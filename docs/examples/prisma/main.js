// Migrates the database, and moves money between two accounts exactly once.

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";

import { PrismaLibSql } from "@prisma/adapter-libsql";
import { PrismaClient } from "@prisma/client";

import { migrate } from "./migrate.js";

const config = {
  url: process.env.DATABASE_URL ?? "http://127.0.0.1:9001",
  authToken: process.env.DATABASE_TOKEN,
};
const prisma = new PrismaClient({ adapter: new PrismaLibSql(config) });

/**
 * Idempotent: the id shows whether an earlier attempt has committed.
 * @param {{ id: string, source: number, target: number, amount: number }} transfer
 */
function apply(transfer) {
  return prisma.$transaction(async (tx) => {
    if (await tx.transfer.findUnique({ where: { id: transfer.id } })) return;
    await tx.transfer.create({ data: transfer });
    for (const [id, increment] of [
      [transfer.source, -transfer.amount],
      [transfer.target, transfer.amount],
    ]) {
      await tx.account.update({ where: { id }, data: { balance: { increment } } });
    }
  });
}

/**
 * Retries an idempotent transaction after a conflict or a failover.
 * @param {() => Promise<void>} transaction
 */
async function retry(transaction) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await transaction();
    } catch (error) {
      // Prisma keeps the code only in the message.
      const isTransient = /SQLITE_BUSY|STREAM_EXPIRED|NOT_LEADER|OUTCOME_UNKNOWN/;
      if (attempt === 10 || !isTransient.test(inspect(error))) throw error;
      await sleep(100 * attempt);
    }
  }
}

await migrate(config);
for (const id of [1, 2]) {
  await prisma.account.upsert({ where: { id }, create: { id, balance: 100 }, update: {} });
}

const transfer = { id: randomUUID(), source: 1, target: 2, amount: 10 };
await retry(() => apply(transfer));

for (const { id, balance } of await prisma.account.findMany({ orderBy: { id: "asc" } })) {
  console.log(`${id}: ${balance}`);
}
await prisma.$disconnect();
