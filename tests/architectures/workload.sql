-- Each run also changes the rows of earlier runs, which another architecture may have written.
CREATE TABLE IF NOT EXISTS item (id INTEGER PRIMARY KEY, number, amount REAL, name TEXT, data BLOB);
CREATE INDEX IF NOT EXISTS item_by_number ON item (number);
CREATE INDEX IF NOT EXISTS item_by_amount ON item (amount);
-- `char` is unsigned on ARM and POWER, which must not change the order of non-ASCII text.
CREATE INDEX IF NOT EXISTS item_by_name ON item (name COLLATE NOCASE);
-- Their compilers also fuse multiplications and additions, which must not change a key.
CREATE INDEX IF NOT EXISTS item_by_expression ON item (
  amount * 1.1 + id, round(amount, 2), CAST(amount AS TEXT), CAST(number || 'e-7' AS REAL)
);
CREATE VIRTUAL TABLE IF NOT EXISTS search USING fts5 (name);

UPDATE item SET amount = amount / 3, name = name || 'ß' WHERE id % 3 = 0;
DELETE FROM item WHERE id % 7 = 0;
INSERT INTO item (number, amount, name, data)
  WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000)
  SELECT random(), random() / 1e13, char(65 + i % 58, 192 + i, 0x1f980 + i % 9), randomblob(i)
  FROM n;
INSERT INTO item (number, amount, name, data) VALUES
  (9223372036854775807, 1.7976931348623157e308, 'Ångström', zeroblob(2000000)),
  (-9223372036854775808, 5e-324, '', x'');
INSERT INTO search SELECT name FROM item ORDER BY id DESC LIMIT 300;
