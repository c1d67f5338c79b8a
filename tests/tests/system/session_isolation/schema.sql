BEGIN;
CREATE TABLE towns (id INTEGER PRIMARY KEY, name TEXT UNIQUE);
CREATE TABLE items (id INTEGER PRIMARY KEY, price INTEGER CHECK (price < 40), name TEXT);
CREATE TABLE tags (name TEXT PRIMARY KEY, uses INTEGER) WITHOUT ROWID;
CREATE TABLE log (id INTEGER PRIMARY KEY AUTOINCREMENT, what);
INSERT INTO towns VALUES (1, 'one'), (2, 'two'), (3, 'three');
INSERT INTO items VALUES (1, 10, 'tea'), (2, 10, 'Rice'), (3, 10, 'salt');

CREATE TABLE places (id INTEGER PRIMARY KEY, town REFERENCES towns ON DELETE CASCADE, x);
CREATE VIRTUAL TABLE area USING rtree_i32(id, x0, x1);
CREATE TRIGGER placed AFTER INSERT ON places BEGIN
  INSERT INTO area VALUES (new.id, new.x, new.x + 1);
END;
CREATE TRIGGER displaced AFTER DELETE ON places BEGIN DELETE FROM area WHERE id = old.id; END;

CREATE TABLE notes (
  id INTEGER PRIMARY KEY, body TEXT, town REFERENCES towns DEFERRABLE INITIALLY DEFERRED
);
CREATE VIRTUAL TABLE search USING fts5(body, content=notes, content_rowid=id);
CREATE TRIGGER noted AFTER INSERT ON notes BEGIN
  INSERT INTO search (rowid, body) VALUES (new.id, new.body);
END;
CREATE TRIGGER erased AFTER DELETE ON notes BEGIN
  INSERT INTO search (search, rowid, body) VALUES ('delete', old.id, old.body);
END;
CREATE TRIGGER edited AFTER UPDATE ON notes BEGIN
  INSERT INTO search (search, rowid, body) VALUES ('delete', old.id, old.body);
  INSERT INTO search (rowid, body) VALUES (new.id, new.body);
END;

CREATE TABLE orders (id INTEGER PRIMARY KEY, amount INTEGER);
CREATE TRIGGER ordered AFTER INSERT ON orders BEGIN
  INSERT INTO log (what) VALUES (changes() || ' before order ' || last_insert_rowid());
  UPDATE items SET name = name WHERE id <= new.amount;
  INSERT INTO log (what) VALUES (changes() || ' of ' || total_changes());
END;
CREATE TRIGGER amended BEFORE UPDATE ON orders BEGIN
  SELECT CASE new.amount WHEN 4 THEN RAISE(ABORT, 'aborted') WHEN 5 THEN RAISE(FAIL, 'failed')
    WHEN 6 THEN RAISE(ROLLBACK, 'rolled back') WHEN 7 THEN RAISE(IGNORE) END;
  INSERT INTO log (what) VALUES (changes());
END;
CREATE VIEW amounts AS SELECT id, amount FROM orders;
CREATE TRIGGER redirected INSTEAD OF INSERT ON amounts BEGIN
  INSERT INTO orders (amount) VALUES (new.amount);
END;

CREATE VIEW rates AS WITH r(id, rate) AS (VALUES (1, 19), (2, 20)) SELECT * FROM r;
CREATE TABLE extra (a INTEGER);

-- The indexes return rows in opposite orders, so a result shows which one a query has used.
CREATE TABLE tickets (id INTEGER PRIMARY KEY, tenant INTEGER, owner INTEGER);
CREATE INDEX by_tenant ON tickets (tenant, id);
CREATE INDEX by_owner ON tickets (owner, id DESC);
WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 100)
  INSERT INTO tickets SELECT i, max(i - 1, 1), 1 FROM n;
CREATE TABLE events (id INTEGER PRIMARY KEY, kind INTEGER);
CREATE INDEX by_kind ON events (kind);
INSERT INTO events VALUES (1, 1), (2, 2);
ANALYZE;
COMMIT;
