//go:build long

package clients

// The migration tool goose. Without a transaction, it runs each statement in a stream of its own.

import (
	"os"
	"os/exec"
	"path/filepath"
	"testing"
)

const (
	goosePackage = "github.com/pressly/goose/v3/cmd/goose@v3.30.2"
	// These leave only libSQL's driver.
	gooseTags = "no_azuresql,no_clickhouse,no_mssql,no_mysql,no_postgres,no_sqlite3,no_vertica,no_ydb"
)

var gooseMigrations = map[string]string{
	"1_create.sql": `-- +goose Up
CREATE TABLE author (id INTEGER PRIMARY KEY, name TEXT);
CREATE TABLE book (author REFERENCES author ON DELETE CASCADE);
INSERT INTO author VALUES (1, 'a');
INSERT INTO book VALUES (1), (1);
`,
	"2_rebuild.sql": `-- +goose NO TRANSACTION
-- +goose Up
PRAGMA foreign_keys = OFF;
CREATE TABLE copy (id INTEGER PRIMARY KEY, name TEXT NOT NULL);
INSERT INTO copy SELECT * FROM author;
DROP TABLE author;
ALTER TABLE copy RENAME TO author;
PRAGMA foreign_key_check;
PRAGMA foreign_keys = ON;
`,
}

func TestGooseRebuildsATableWithoutATransaction(t *testing.T) {
	directory := t.TempDir()
	for name, text := range gooseMigrations {
		if err := os.WriteFile(filepath.Join(directory, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	url, _ := libsqlURL(t, shared)
	goose := exec.Command("go", "run", "-tags", gooseTags, goosePackage, "turso", url, "up")
	goose.Dir = directory
	if output, err := goose.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
	db := openLibsql(t, url)
	same(t, rows(t, db, "SELECT count(*) FROM book"), "[[2]]")
	same(t, rows(t, db, `SELECT sum("notnull") FROM pragma_table_info('author')`), "[[1]]")
	same(t, rows(t, db, "SELECT name FROM sqlite_schema WHERE name LIKE '%ringlite%'"), "[]")
}
