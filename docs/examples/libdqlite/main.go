// Counts its starts in an embedded database: main DIRECTORY ADDRESS [MEMBER...]
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/canonical/go-dqlite/app"
)

func main() {
	if err := run(context.Background(), os.Args[1], os.Args[2], os.Args[3:]); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, directory, address string, members []string) error {
	node, err := app.New(directory, app.WithAddress(address), app.WithCluster(members))
	if err != nil {
		return err
	}
	defer node.Close()
	if err := node.Ready(ctx); err != nil {
		return err
	}
	db, err := node.Open(ctx, "example.db")
	if err != nil {
		return err
	}
	defer db.Close()
	if _, err := db.Exec("CREATE TABLE IF NOT EXISTS starts (address TEXT)"); err != nil {
		return err
	}
	result, err := db.Exec("INSERT INTO starts VALUES (?)", address)
	if err != nil {
		return err
	}
	number, err := result.LastInsertId()
	fmt.Println("start number", number)
	return err
}
