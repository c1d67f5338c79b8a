import { readdirSync, readFileSync } from "node:fs";

import { createClient } from "@libsql/client";

/**
 * Applies each file in `migrations` once, even if several processes start concurrently.
 * @param {import("@libsql/client").Config} config
 */
export async function migrate(config) {
  const client = createClient(config);
  const tx = await client.transaction("write");
  try {
    await tx.execute("CREATE TABLE IF NOT EXISTS migrations (name TEXT PRIMARY KEY)");
    for (const name of readdirSync("migrations").sort()) {
      const record = { sql: "INSERT OR IGNORE INTO migrations VALUES (?)", args: [name] };
      if ((await tx.execute(record)).rowsAffected === 0) continue;
      await tx.executeMultiple(readFileSync(`migrations/${name}`, "utf8"));
    }
    await tx.commit();
  } finally {
    tx.close();
    client.close();
  }
}
