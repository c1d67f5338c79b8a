package clients

import (
	"fmt"
	"strings"
	"testing"
)

const things = "CREATE TABLE thing (id INTEGER PRIMARY KEY, name TEXT NOT NULL DEFAULT 'x', " +
	"n INT UNIQUE CONSTRAINT positive CHECK (n > 0)); " +
	"CREATE TABLE part (thing INT REFERENCES thing (id) ON DELETE CASCADE)"

func TestResultsTellRowIdsAndChanges(t *testing.T) {
	db := database(t)
	db.SetMaxOpenConns(1)
	run(t, db, things)
	for _, one := range []struct {
		statement   string
		id, changed int64
	}{
		{"INSERT INTO thing (n) VALUES (1), (2), (3)", 3, 3},
		{"INSERT INTO thing (id, n) VALUES (100, 4)", 100, 1},
		{"UPDATE thing SET name = 'y' WHERE n < 3", 100, 2},
		{"UPDATE thing SET name = 'y' WHERE n = 99", 100, 0},
		{"DELETE FROM thing WHERE n = 1", 100, 1},
		{"INSERT OR IGNORE INTO thing (n) VALUES (2)", 100, 0},
		{"INSERT INTO thing (n) VALUES (2) ON CONFLICT (n) DO UPDATE SET name = 'z'", 100, 1},
	} {
		result := run(t, db, one.statement)
		id, _ := result.LastInsertId()
		changed, _ := result.RowsAffected()
		if id != one.id || changed != one.changed {
			t.Errorf("%s: row %d, %d changed; wanted %v", one.statement, id, changed, one)
		}
	}
}

func TestErrorsHaveTheCodesAndWordsOfSQLite(t *testing.T) {
	db := database(t)
	run(t, db, things)
	run(t, db, "INSERT INTO thing (id, n) VALUES (1, 1)")
	for _, one := range []struct {
		statement string
		code      int
		words     string
	}{
		{"INSERT INTO thing (n) VALUES (1)", 2067, "UNIQUE constraint failed: thing.n"},
		{"INSERT INTO thing (id) VALUES (1)", 1555, "UNIQUE constraint failed: thing.id"},
		{"INSERT INTO thing (n) VALUES (-1)", 275, "CHECK constraint failed: positive"},
		{"INSERT INTO thing (name) VALUES (NULL)", 1299, "NOT NULL constraint failed: thing.name"},
		{"INSERT INTO part VALUES (12345)", 787, "FOREIGN KEY constraint failed"},
		{"INSERT INTO thing (id) VALUES ('text')", 20, "datatype mismatch"},
		{"INSERT INTO nowhere VALUES (1)", 1, "no such table: nowhere"},
		{"SELEC 1", 1, "syntax error"},
	} {
		_, err := db.Exec(one.statement)
		refused(t, err, one.code, one.words)
	}
	_, err := db.Query("SELECT colour FROM thing")
	refused(t, err, 1, "no such column: colour")
	var n int
	refused(t, db.QueryRow("SELECT abs(-9223372036854775807 - 1)").Scan(&n), 1, "integer overflow")
}

func TestStatementsOfOneTextRunInTurn(t *testing.T) {
	db := database(t)
	run(t, db, things)
	run(t, db, "INSERT INTO thing (n) VALUES (?); INSERT INTO thing (n) VALUES (?)", 1, 2)
	same(t, rows(t, db, "SELECT n FROM thing"), "[[1] [2]]")
	_, err := db.Exec("INSERT INTO thing (n) VALUES (3); INSERT INTO thing (n) VALUES (3); " +
		"INSERT INTO thing (n) VALUES (4)")
	refused(t, err, 2067, "UNIQUE")
	same(t, rows(t, db, "SELECT n FROM thing"), "[[1] [2] [3]]")
	_, err = db.Query("SELECT 1; SELECT 2")
	refused(t, err, 1, "nonempty statement tail")
}

func TestReturningGivesRowsToAQuery(t *testing.T) {
	db := database(t)
	run(t, db, things)
	same(t, rows(t, db, "INSERT INTO thing (n) VALUES (7), (8) RETURNING id, n"), "[[1 7] [2 8]]")
	same(t, rows(t, db, "SELECT n FROM thing"), "[[7] [8]]")
	_, err := db.Exec("INSERT INTO thing (n) VALUES (9) RETURNING id")
	refused(t, err, 1, "rows yielded when none expected")
}

func TestParametersAreBoundByPlaceAndByNumber(t *testing.T) {
	db := database(t)
	same(t, rows(t, db, "SELECT ?, ?", 1, "b"), "[[1 b]]")
	same(t, rows(t, db, "SELECT ?2, ?1, ?2", 1, 2), "[[2 1 2]]")
	same(t, rows(t, db, "SELECT :a, :a, @b", 1, 2), "[[1 1 2]]")
	values := make([]interface{}, 255)
	for i := range values {
		values[i] = i
	}
	query := "SELECT count(*), max(column1) FROM (VALUES (?)" + strings.Repeat(", (?)", 254) + ")"
	same(t, rows(t, db, query, values...), "[[255 254]]")
}

func TestAPreparedStatementSeesANewSchema(t *testing.T) {
	db := database(t)
	run(t, db, things)
	run(t, db, "INSERT INTO thing (n) VALUES (1)")
	prepared, err := db.Prepare("SELECT * FROM thing WHERE n = ?")
	if err != nil {
		t.Fatal(err)
	}
	defer prepared.Close()
	run(t, db, "ALTER TABLE thing ADD COLUMN colour TEXT DEFAULT 'red'")
	result, err := prepared.Query(1)
	if err != nil {
		t.Fatal(err)
	}
	defer result.Close()
	columns, err := result.Columns()
	if fmt.Sprint(columns) != "[id name n colour]" {
		t.Errorf("%v, %v", columns, err)
	}
}

// Programs with a cache of statements prepare each text once, and close none.
func TestAConnectionHoldsThousandsOfPreparedStatements(t *testing.T) {
	db := database(t)
	connection, err := db.Conn(patient(t))
	if err != nil {
		t.Fatal(err)
	}
	defer connection.Close()
	const count = 2500
	for i := 0; i < count; i++ {
		prepared, err := connection.PrepareContext(patient(t), fmt.Sprintf("SELECT %d + ?", i))
		if err != nil {
			t.Fatalf("statement %d: %v", i, err)
		}
		if i%1000 == 0 {
			defer func(i int) {
				var sum int
				err := prepared.QueryRowContext(patient(t), 1).Scan(&sum)
				if err != nil || sum != i+1 {
					t.Errorf("statement %d gives %d, %v", i, sum, err)
				}
			}(i)
		}
	}
}

// Other drivers for SQLite take settings behind a question mark, and programs keep them when they
// change the driver.
func TestANameMayHaveAQueryPart(t *testing.T) {
	name := unused(t) + "?_busy_timeout=5000&_foreign_keys=1"
	db := open(t, shared, name)
	run(t, db, "CREATE TABLE kept (x)")
	run(t, db, "INSERT INTO kept VALUES (1)")
	same(t, rows(t, open(t, shared, name), "SELECT x FROM kept"), "[[1]]")
}

func TestPragmasThatDriversSetAreTaken(t *testing.T) {
	db := database(t)
	db.SetMaxOpenConns(1)
	for _, pragma := range []string{
		"journal_mode = WAL", "synchronous = NORMAL", "busy_timeout = 5000", "foreign_keys = ON",
		"cache_size = -8000", "temp_store = MEMORY", "mmap_size = 1000000", "user_version = 5",
	} {
		if strings.HasPrefix(pragma, "journal_mode") {
			same(t, rows(t, db, "PRAGMA "+pragma), "[[wal]]")
		} else {
			run(t, db, "PRAGMA "+pragma)
		}
	}
	same(t, rows(t, db, "PRAGMA user_version"), "[[5]]")
}

func TestASessionThatOnlyReadsRefusesToWrite(t *testing.T) {
	db := database(t)
	db.SetMaxOpenConns(1)
	run(t, db, "CREATE TABLE kept (x)")
	run(t, db, "PRAGMA query_only = 1")
	_, err := db.Exec("INSERT INTO kept VALUES (1)")
	refused(t, err, 8, "attempt to write a readonly database")
	same(t, rows(t, db, "SELECT count(*) FROM kept"), "[[0]]")
	run(t, db, "PRAGMA query_only = 0")
	run(t, db, "INSERT INTO kept VALUES (1)")
}
