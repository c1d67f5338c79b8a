import { sql } from "drizzle-orm";
import { check, integer, sqliteTable, text } from "drizzle-orm/sqlite-core";

export const accounts = sqliteTable(
  "accounts",
  {
    id: integer().primaryKey(),
    balance: integer().notNull(),
  },
  () => [check("no_overdraft", sql`balance >= 0`)],
);

export const transfers = sqliteTable("transfers", {
  id: text().primaryKey(),
  source: integer()
    .notNull()
    .references(() => accounts.id, { onDelete: "cascade" }),
  target: integer()
    .notNull()
    .references(() => accounts.id, { onDelete: "cascade" }),
  amount: integer().notNull(),
});
