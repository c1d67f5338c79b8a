-- Templates, one for each line that is not indented. A blank line begins another topic.
-- {n} is a small number, {w} a word and {1} the number 1, each as a literal or a parameter.
-- Two semicolons separate the statements of a script.

-- Rows. Every seed has this topic.
SELECT * FROM items
SELECT id, name FROM items WHERE id >= {n}
SELECT (SELECT count(*) FROM towns), (SELECT total(uses) > {n} FROM tags), max(id) FROM log
INSERT INTO items VALUES ({n}, {n}, {w})
UPDATE items SET price = price + {n} WHERE id = {n}
DELETE FROM items WHERE id = {n}

-- Conflicts and other errors
INSERT INTO items (price, name) VALUES ({n}, {w}), ({n} * 10, {w})
INSERT OR FAIL INTO items VALUES (NULL, 1, {w}), ({n}, 2, {w})
INSERT OR ROLLBACK INTO towns VALUES ({n}, {w})
INSERT OR IGNORE INTO towns VALUES ({n}, {w})
REPLACE INTO items VALUES ({n}, {n}, {w})
INSERT INTO tags VALUES ({w}, 1) ON CONFLICT DO UPDATE SET uses = uses + 1
INSERT INTO items (price) VALUES ({n} * 10) RETURNING id, price
UPDATE items SET price = price * {n} RETURNING *
DELETE FROM tags RETURNING name
DELETE FROM towns WHERE id = {n}
UPDATE items SET price = 1;; INSERT INTO towns VALUES ({n}, {w});; DELETE FROM tags
SELECT abs(-9223372036854775807 - (id = {n})) FROM items
SELECT * FROM missing
SELECT * FROM tags
UPDATE items SET

-- Counters
SELECT last_insert_rowid()
SELECT changes()
SELECT total_changes(), {n} AS n
INSERT INTO log (what) VALUES (last_insert_rowid())
INSERT INTO log (what) VALUES (changes() + {n})
INSERT INTO log (what) VALUES (total_changes())
UPDATE items SET name = {w} WHERE id > {n}
SELECT * FROM log ORDER BY id DESC LIMIT 3

-- Comments that contain a semicolon
UPDATE items SET price = price + 1
  -- WHERE id = 1;
UPDATE items SET price = price + 1
  -- WHERE id = 1;
  WHERE id = 2
SELECT id FROM items /* WHERE id = 1;
SELECT id FROM items /* WHERE id = 1; */ WHERE id = 2
SELECT id, ';' FROM items WHERE name <> '--;'

-- R-trees
INSERT INTO places (town, x) VALUES ({n}, {n})
INSERT INTO places (town, x) VALUES (1, {n}), ({n}, {n})
INSERT INTO area VALUES (100 + {n}, {n}, {n})
UPDATE area SET x1 = {n} WHERE id > 100
DELETE FROM places WHERE x = {n}
SELECT * FROM area WHERE x0 >= {n}
SELECT count(*) FROM places WHERE town <= {n}

-- Full-text search, and a deferred foreign key
INSERT INTO notes (body) VALUES ({w}), ({w}), ({w})
INSERT INTO notes (body, town) VALUES ({w}, {n})
UPDATE notes SET body = {w} WHERE id % 3 = {n} % 3
DELETE FROM notes WHERE id % 5 = {n}
INSERT INTO search (search) VALUES ('optimize')
SELECT rowid, body FROM search WHERE search MATCH {w} ORDER BY rank, rowid
SELECT total_changes()

-- Triggers
INSERT INTO orders (amount) VALUES ({n})
INSERT INTO orders (amount) VALUES ({n}), ({n})
INSERT INTO amounts (amount) VALUES ({n})
UPDATE orders SET amount = {n} + id % 2 WHERE id < 4
UPDATE items SET name = {w}
SELECT * FROM log ORDER BY id DESC LIMIT 6

-- Views that read no table
DROP VIEW IF EXISTS rates;;
  CREATE VIEW rates AS WITH r(id, rate) AS (VALUES (1, {n}), (2, 20)) SELECT * FROM r
DROP VIEW IF EXISTS rates;; CREATE VIEW rates (id, rate, label) AS VALUES (1, {n}, {w})
DROP VIEW rates
SELECT rate FROM rates WHERE id = {1}
SELECT * FROM rates
INSERT INTO log (what) SELECT rate FROM rates WHERE id = {1} RETURNING what

-- Schema changes
CREATE TABLE IF NOT EXISTS extra (a INTEGER)
DROP TABLE extra
ALTER TABLE extra ADD COLUMN b TEXT DEFAULT {w}
ALTER TABLE extra DROP COLUMN b
ALTER TABLE extra RENAME COLUMN b TO c{n}
CREATE UNIQUE INDEX by_a ON extra (a)
DROP INDEX by_a
CREATE TRIGGER added AFTER INSERT ON extra BEGIN INSERT INTO log (what) VALUES ({n}); END
INSERT INTO extra (a) VALUES ({n})
SELECT * FROM extra
SELECT * FROM extra WHERE a > {n}
EXPLAIN QUERY PLAN SELECT * FROM extra WHERE a = 1
PRAGMA table_info(extra)
SELECT name FROM pragma_index_list('extra')
SELECT sql FROM sqlite_schema WHERE tbl_name = 'extra' ORDER BY name

-- Virtual tables that are created and dropped
CREATE VIRTUAL TABLE words USING fts5(word)
CREATE VIRTUAL TABLE words USING fts4(word, other)
DROP TABLE words
INSERT INTO words (rowid, word) VALUES ({n}, {w})
UPDATE words SET word = {w} WHERE rowid > {n}
SELECT rowid, * FROM words WHERE words MATCH {w}
INSERT INTO words (word) VALUES ({w});; ANALYZE towns;; INSERT INTO words (word) VALUES ({w})
CREATE TABLE looping (a, b AS (c), c AS (b))
SELECT a FROM looping

-- Statistics
UPDATE tickets SET tenant = max(id - 1, 1), owner = 1;; ANALYZE tickets
UPDATE tickets SET owner = max(id - 1, 1), tenant = 1;; ANALYZE tickets
UPDATE tickets SET tenant = owner, owner = tenant
ANALYZE
SELECT id FROM tickets WHERE tenant = {1} AND owner = {1}
SELECT id FROM tickets WHERE owner = {1} AND tenant = {1} LIMIT 1
EXPLAIN QUERY PLAN SELECT id FROM tickets WHERE tenant = 1 AND owner = 1

-- Statistics of a table that grows and shrinks
INSERT INTO events (kind) SELECT id % {n} FROM tickets
DELETE FROM events WHERE id > 2
PRAGMA optimize
SELECT count(*) FROM events WHERE kind = {n}
SELECT stat FROM sqlite_stat1 WHERE tbl = 'events'

-- PRAGMAs. With reverse_unordered_selects, plans would depend on when SQLite loads statistics.
PRAGMA foreign_keys = OFF
PRAGMA foreign_keys = ON
PRAGMA case_sensitive_like = ON
PRAGMA case_sensitive_like = OFF
PRAGMA full_column_names = ON
PRAGMA full_column_names = OFF
PRAGMA ignore_check_constraints = ON
PRAGMA recursive_triggers = ON
PRAGMA query_only = ON
PRAGMA query_only = OFF
PRAGMA user_version = {n}
PRAGMA user_version
PRAGMA foreign_keys
PRAGMA full_column_names
PRAGMA foreign_key_check(places)
SELECT id FROM items WHERE name LIKE {w}
SELECT {w} LIKE 'rice' AS matches
REPLACE INTO places VALUES ({n}, {n}, 1)
UPDATE items SET price = 10 * {n} WHERE id = {n}

-- Temporary objects, some of which hide permanent ones
CREATE TEMP TABLE items AS SELECT * FROM main.items
CREATE TEMP TABLE IF NOT EXISTS scratch (a UNIQUE)
CREATE TABLE temp.scratch AS SELECT abs(-9223372036854775807 - {n} % 2) AS a
CREATE TEMP VIEW rates AS SELECT 1 AS id, {n} AS rate
CREATE TEMP TRIGGER priced AFTER UPDATE ON main.items BEGIN
  INSERT INTO log (what) VALUES (new.price); END
CREATE TEMP TABLE brief (a);; INSERT INTO brief VALUES (1), (2);; DROP TABLE brief
DROP TABLE temp.items
DROP TABLE IF EXISTS scratch
DROP VIEW temp.rates
DROP TRIGGER IF EXISTS priced
INSERT INTO scratch VALUES ({n})
SELECT * FROM scratch
SELECT rate FROM rates WHERE id = {1}
SELECT name FROM sqlite_temp_schema

-- An attached database
ATTACH 'other' AS other
DETACH other
INSERT INTO other.shared VALUES ({n}, {w})
DELETE FROM shared WHERE id < {n}
INSERT INTO items (name) SELECT name FROM shared WHERE id = {n}
SELECT * FROM shared LEFT JOIN items USING (id) WHERE id >= {n}
SELECT name FROM pragma_database_list WHERE name = 'other'
