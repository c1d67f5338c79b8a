// Creates two accounts, and moves money between them exactly once.
package main

import (
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/tursodatabase/libsql-client-go/libsql"
)

const schema = `
CREATE TABLE IF NOT EXISTS accounts (id INTEGER PRIMARY KEY, balance INTEGER CHECK (balance >= 0));
CREATE TABLE IF NOT EXISTS transfers (id BLOB PRIMARY KEY, source, target, amount);
INSERT OR IGNORE INTO accounts VALUES (1, 100), (2, 100);`

func open() (*sql.DB, error) {
	url := os.Getenv("DATABASE_URL")
	if url == "" {
		url = "http://127.0.0.1:9001"
	}
	var options []libsql.Option
	if token := os.Getenv("DATABASE_TOKEN"); token != "" {
		options = append(options, libsql.WithAuthToken(token))
	}
	connector, err := libsql.NewConnector(url, options...)
	if err != nil {
		return nil, err
	}
	return sql.OpenDB(connector), nil
}

// transfer is idempotent: the id shows whether an earlier attempt has committed.
func transfer(ctx context.Context, db *sql.DB, id []byte, source, target, amount int) error {
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		return err
	}
	defer tx.Rollback()
	const record = "INSERT INTO transfers VALUES (?, ?, ?, ?) ON CONFLICT DO NOTHING"
	recorded, err := tx.ExecContext(ctx, record, id, source, target, amount)
	if err != nil {
		return err
	}
	if count, err := recorded.RowsAffected(); count == 0 {
		return err
	}
	const add = "UPDATE accounts SET balance = balance + ? WHERE id = ?"
	if _, err := tx.ExecContext(ctx, add, -amount, source); err != nil {
		return err
	}
	if _, err := tx.ExecContext(ctx, add, amount, target); err != nil {
		return err
	}
	return tx.Commit()
}

// retry repeats an idempotent transaction after any error, because the driver hides error codes.
func retry(transaction func() error) error {
	err := transaction()
	for attempt := 1; err != nil && attempt < 10; attempt++ {
		time.Sleep(time.Duration(attempt) * 100 * time.Millisecond)
		err = transaction()
	}
	return err
}

func run(ctx context.Context) error {
	db, err := open()
	if err != nil {
		return err
	}
	defer db.Close()
	if _, err := db.ExecContext(ctx, schema); err != nil {
		return err
	}
	id := make([]byte, 16)
	if _, err := rand.Read(id); err != nil {
		return err
	}
	if err := retry(func() error { return transfer(ctx, db, id, 1, 2, 10) }); err != nil {
		return err
	}
	rows, err := db.QueryContext(ctx, "SELECT id, balance FROM accounts ORDER BY id")
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		var account, balance int
		if err := rows.Scan(&account, &balance); err != nil {
			return err
		}
		fmt.Printf("%d: %d\n", account, balance)
	}
	return rows.Err()
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}
