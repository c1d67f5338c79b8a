// Package clients tests what a program in Go may expect that uses dqlite's client on nodes of
// Ringlite.
//
// RINGLITE names the binary. For larger runs there are ROWS (of a long result), WRITERS and
// TRANSFERS (how many write at once, and how often), FAILOVERS (leaders that end) and MEBIBYTES (of
// a transaction).
package clients

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/canonical/go-dqlite/v3/driver"

	"ringlite.invalid/clients/nodes"
)

// shared is a cluster of three nodes for the tests that leave them alone.
var shared *nodes.Cluster

func TestMain(m *testing.M) {
	os.Exit(func() int {
		var err error
		if shared, err = nodes.Start(3); err != nil {
			fmt.Println(err)
			return 1
		}
		defer shared.Close()
		code := m.Run()
		if code != 0 {
			fmt.Print(shared.Logs())
		}
		return code
	}())
}

// own is a cluster for one test, which may do with it what it likes.
func own(t *testing.T, count int) *nodes.Cluster {
	t.Helper()
	cluster, err := nodes.Start(count)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(cluster.Logs())
		}
		cluster.Close()
	})
	return cluster
}

var databases int64

// unused is the name of a database that no test has opened yet.
func unused(t *testing.T) string {
	return fmt.Sprintf("%s-%d.db", t.Name(), atomic.AddInt64(&databases, 1))
}

// database is a new database of the shared cluster.
func database(t *testing.T, options ...driver.Option) *sql.DB {
	t.Helper()
	return open(t, shared, unused(t), options...)
}

func open(t *testing.T, cluster *nodes.Cluster, name string, options ...driver.Option) *sql.DB {
	t.Helper()
	db, err := cluster.Open(name, options...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	return db
}

// patient is a context that ends when the test has to give up.
func patient(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), nodes.Patience)
	t.Cleanup(cancel)
	return ctx
}

// A runner is what statements are run on: a pool, a connection, a transaction.
type runner interface {
	ExecContext(context.Context, string, ...interface{}) (sql.Result, error)
	QueryContext(context.Context, string, ...interface{}) (*sql.Rows, error)
}

// run executes a statement that has to succeed.
func run(t *testing.T, on runner, statement string, values ...interface{}) sql.Result {
	t.Helper()
	result, err := on.ExecContext(patient(t), statement, values...)
	if err != nil {
		t.Fatalf("%.100s: %v", statement, err)
	}
	return result
}

// rows are the rows of a query that has to succeed, as the driver gives them.
func rows(t *testing.T, on runner, query string, values ...interface{}) [][]interface{} {
	t.Helper()
	result, err := on.QueryContext(patient(t), query, values...)
	if err != nil {
		t.Fatalf("%.100s: %v", query, err)
	}
	defer result.Close()
	columns, _ := result.Columns()
	all := [][]interface{}{}
	for result.Next() {
		row := make([]interface{}, len(columns))
		places := make([]interface{}, len(columns))
		for i := range row {
			places[i] = &row[i]
		}
		if err := result.Scan(places...); err != nil {
			t.Fatalf("%.100s: %v", query, err)
		}
		all = append(all, row)
	}
	if err := result.Err(); err != nil {
		t.Fatalf("%.100s: after %d rows: %v", query, len(all), err)
	}
	return all
}

// same fails the test unless the rows, written as Go writes them, are these.
func same(t *testing.T, found [][]interface{}, wanted string) {
	t.Helper()
	if text := fmt.Sprint(found); text != wanted {
		t.Errorf("found %.300s, wanted %.300s", text, wanted)
	}
}

// code is the code that the node has given an error, or -1 if the error is none of the node.
func code(err error) int {
	var told driver.Error
	if errors.As(err, &told) {
		return told.Code
	}
	return -1
}

// refused fails the test unless the error is of the node, and has this code and these words.
func refused(t *testing.T, err error, wanted int, words string) {
	t.Helper()
	if code(err) != wanted || !strings.Contains(fmt.Sprint(err), words) {
		t.Errorf("the error is %d, %v; wanted %d, %q", code(err), err, wanted, words)
	}
}

// size is a number that the environment may make larger.
func size(t *testing.T, name string, usual int) int {
	t.Helper()
	text := os.Getenv(name)
	if text == "" {
		return usual
	}
	number, err := strconv.Atoi(text)
	if err != nil {
		t.Fatalf("%s: %v", name, err)
	}
	return number
}
