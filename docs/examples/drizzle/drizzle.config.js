export default {
  // "turso" would generate an ALTER COLUMN statement that SQLite does not have.
  dialect: "sqlite",
  schema: "./schema.js",
  out: "./migrations",
};
