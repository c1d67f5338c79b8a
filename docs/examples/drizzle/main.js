// Migrates the database, and moves money between two accounts exactly once.

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";

import { eq, sql } from "drizzle-orm";
import { drizzle } from "drizzle-orm/libsql";
import { migrate } from "drizzle-orm/libsql/migrator";

import { accounts, transfers } from "./schema.js";

const db = drizzle({
  connection: {
    url: process.env.DATABASE_URL ?? "http://127.0.0.1:9001",
    authToken: process.env.DATABASE_TOKEN,
  },
});

/**
 * Idempotent: the id shows whether an earlier attempt has committed.
 * @param {typeof transfers.$inferInsert} transfer
 */
function apply(transfer) {
  return db.transaction(async (tx) => {
    const recorded = await tx.insert(transfers).values(transfer).onConflictDoNothing();
    if (recorded.rowsAffected === 0) return;
    for (const [id, change] of [
      [transfer.source, -transfer.amount],
      [transfer.target, transfer.amount],
    ]) {
      const balance = sql`${accounts.balance} + ${change}`;
      await tx.update(accounts).set({ balance }).where(eq(accounts.id, id));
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
      // The error's causes have the code.
      const isTransient = /SQLITE_BUSY|STREAM_EXPIRED|NOT_LEADER|OUTCOME_UNKNOWN/;
      if (attempt === 10 || !isTransient.test(inspect(error))) throw error;
      await sleep(100 * attempt);
    }
  }
}

await migrate(db, { migrationsFolder: "migrations" });
const opening = [1, 2].map((id) => ({ id, balance: 100 }));
await db.insert(accounts).values(opening).onConflictDoNothing();

const transfer = { id: randomUUID(), source: 1, target: 2, amount: 10 };
await retry(() => apply(transfer));

for (const { id, balance } of await db.select().from(accounts).orderBy(accounts.id)) {
  console.log(`${id}: ${balance}`);
}
