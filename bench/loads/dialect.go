package main

import (
	"context"
	"database/sql/driver"
	"regexp"
	"strings"
)

// rewrites translate go-tpc's statements from MySQL to SQLite.
var rewrites = []struct {
	pattern     *regexp.Regexp
	replacement string
}{
	// Each transaction has the write lock from its start.
	{regexp.MustCompile(`FOR UPDATE$`), ""},
	{regexp.MustCompile(`,\s*INDEX \w+ \([^)]*\)`), ""},
	// SQLite uses an index for a list of row values only if it is a subquery.
	{regexp.MustCompile(`IN \(\s*((?:\([?,\s]+\),?\s*)+)\)`), "IN (SELECT * FROM (VALUES $1))"},
	{regexp.MustCompile(`STRAIGHT_JOIN`), "CROSS JOIN"},
	{regexp.MustCompile(`POWER\((\([^)]*\)), 2\)`), "$1 * $1"},
	// SQLite stores DECIMAL as floats, so the consistency checks compare sums to the cent.
	{regexp.MustCompile(`sum\(d_ytd\) - max\(w_ytd\)`), "round($0, 2)"},
	{regexp.MustCompile(`(w_ytd|s1|c1|c1\+c_ytd_payment) ?<> ?(sm-smh|sm|s2)$`),
		"round($1 - ($2), 2) <> 0"},
}

func translate(statement string) string {
	for _, rewrite := range rewrites {
		statement = rewrite.pattern.ReplaceAllString(statement, rewrite.replacement)
	}
	return statement
}

// dialect makes connections that accept go-tpc's statements.
type dialect struct {
	driver.Connector
	session *tpccSession
}

func (d dialect) Connect(ctx context.Context) (driver.Conn, error) {
	inner, err := d.Connector.Connect(ctx)
	return &connection{inner: inner, session: d.session}, err
}

// connection is also its own transaction.
type connection struct {
	inner       driver.Conn
	session     *tpccSession
	hasNewOrder bool
}

func (c *connection) Prepare(statement string) (driver.Stmt, error) {
	prepared, err := c.inner.Prepare(translate(statement))
	if strings.HasPrefix(statement, "INSERT INTO new_order") {
		return newOrder{prepared, c}, err
	}
	return prepared, err
}

func (c *connection) Begin() (driver.Tx, error) {
	c.hasNewOrder = false
	return c, c.session.recorder.whileBusy(func() error { return c.exec("BEGIN IMMEDIATE") })
}

func (c *connection) Commit() error {
	err := c.exec("COMMIT")
	if err == nil && c.hasNewOrder && c.session.recorder.isOpen() {
		c.session.newOrders.Add(1)
	}
	return err
}

func (c *connection) Rollback() error { return c.exec("ROLLBACK") }

func (c *connection) Close() error { return c.inner.Close() }

func (c *connection) exec(statement string) error {
	_, err := c.inner.(driver.ExecerContext).ExecContext(context.Background(), statement, nil)
	return err
}

// newOrder is the statement that identifies a new order, since go-tpc does not report their number.
type newOrder struct {
	driver.Stmt
	connection *connection
}

func (s newOrder) ExecContext(ctx context.Context, row []driver.NamedValue) (driver.Result, error) {
	s.connection.hasNewOrder = true
	return s.Stmt.(driver.StmtExecContext).ExecContext(ctx, row)
}
