package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/rqlite/gorqlite"
)

const fieldCount = 10

var (
	fields      = fieldNames()
	columns     = strings.Join(fields, ", ")
	createTable = "CREATE TABLE usertable (ycsb_key TEXT PRIMARY KEY, " + columns + ")"
	selectRow   = "SELECT " + columns + " FROM usertable WHERE ycsb_key = ?"
	insertRow   = "INSERT INTO usertable (" + columns + ", ycsb_key) VALUES (" +
		strings.Repeat("?, ", fieldCount) + "?)"
	updateRow = "UPDATE usertable SET " + strings.Join(fields, " = ?, ") + " = ? WHERE ycsb_key = ?"
)

func fieldNames() []string {
	names := make([]string, fieldCount)
	for index := range names {
		names[index] = fmt.Sprint("field", index)
	}
	return names
}

// sqlClient runs single statements for one thread.
type sqlClient interface {
	execute(statement string, parameters ...any) error
	// queryRow fails unless there is a row.
	queryRow(statement string, key string, row ...any) error
}

// sqlTable is go-ycsb's database for both SQL protocols. It reads and writes whole records.
type sqlTable struct{ newClient func() sqlClient }

type clientKey struct{}

func clientOf(thread context.Context) sqlClient { return thread.Value(clientKey{}).(sqlClient) }

func (t *sqlTable) InitThread(ctx context.Context, _, _ int) context.Context {
	return context.WithValue(ctx, clientKey{}, t.newClient())
}

func (t *sqlTable) CleanupThread(context.Context) {}

func (t *sqlTable) Close() error { return nil }

func (t *sqlTable) create(thread context.Context) error {
	return clientOf(thread).execute(createTable)
}

func (t *sqlTable) Read(thread context.Context, _, key string, _ []string) (record, error) {
	values, row := make([]string, fieldCount), make([]any, fieldCount)
	for index := range row {
		row[index] = &values[index]
	}
	err := clientOf(thread).queryRow(selectRow, key, row...)
	found := make(record, fieldCount)
	for index, field := range fields {
		found[field] = []byte(values[index])
	}
	return found, err
}

func (t *sqlTable) Insert(thread context.Context, _, key string, values record) error {
	return clientOf(thread).execute(insertRow, parameters(values, key)...)
}

func (t *sqlTable) Update(thread context.Context, _, key string, values record) error {
	return clientOf(thread).execute(updateRow, parameters(values, key)...)
}

func (t *sqlTable) Scan(context.Context, string, string, int, []string) ([]record, error) {
	return nil, errors.ErrUnsupported
}

func (t *sqlTable) Delete(context.Context, string, string) error { return errors.ErrUnsupported }

type record = map[string][]byte

func parameters(values record, key string) []any {
	all := make([]any, 0, fieldCount+1)
	for _, field := range fields {
		all = append(all, string(values[field]))
	}
	return append(all, key)
}

// dqliteClient is one connection of go-dqlite.
type dqliteClient struct {
	db       *sql.DB
	recorder *recorder
}

func newDqliteTable(leader string, recorder *recorder) (*sqlTable, error) {
	connector, err := connect(leader, "ycsb")
	newClient := func() sqlClient { return dqliteClient{sql.OpenDB(connector), recorder} }
	return &sqlTable{newClient}, err
}

func (c dqliteClient) execute(statement string, parameters ...any) error {
	return c.recorder.whileBusy(func() error {
		_, err := c.db.Exec(statement, parameters...)
		return err
	})
}

func (c dqliteClient) queryRow(statement string, key string, row ...any) error {
	return c.recorder.whileBusy(func() error { return c.db.QueryRow(statement, key).Scan(row...) })
}

// rqliteClient is gorqlite, with linearizable reads.
type rqliteClient struct{ *gorqlite.Connection }

func newRqliteTable(leader string) (*sqlTable, error) {
	url := "http://" + leader + "?level=linearizable&disableClusterDiscovery=true"
	// By default only two connections would stay open.
	pool := &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 10_000}}
	shared, err := gorqlite.OpenWithClient(url, pool)
	return &sqlTable{func() sqlClient { return rqliteClient{shared} }}, err
}

func (c rqliteClient) execute(statement string, parameters ...any) error {
	request := gorqlite.ParameterizedStatement{Query: statement, Arguments: parameters}
	_, err := c.WriteOneParameterized(request)
	return err
}

func (c rqliteClient) queryRow(statement string, key string, row ...any) error {
	request := gorqlite.ParameterizedStatement{Query: statement, Arguments: []any{key}}
	rows, err := c.QueryOneParameterized(request)
	if err != nil {
		return err
	}
	if !rows.Next() {
		return sql.ErrNoRows
	}
	return rows.Scan(row...)
}
