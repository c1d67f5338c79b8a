// An application that embeds a node with go-dqlite's app package and TLS, and writes continuously.
//
// It prints "ready" once it has joined, and "committed KEY" for each acknowledged write. The input
// line "list" makes it stop writing, and print the members and all keys. The end of its input
// stops it cleanly.
package main

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"database/sql"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	dqlite "github.com/canonical/go-dqlite"
	"github.com/canonical/go-dqlite/app"
	"github.com/canonical/go-dqlite/client"
)

const requestTimeout = 2 * time.Second

func main() {
	directory := flag.String("directory", "", "the data directory")
	address := flag.String("address", "", "the address of this node")
	join := flag.String("join", "", "the address of a member, unless this node bootstraps")
	pem := flag.String("pem", "", "a file with the certificate and the key of all nodes")
	flag.Parse()
	options := []app.Option{
		app.WithAddress(*address),
		app.WithCluster(strings.Fields(*join)),
		withTLS(*pem),
		app.WithNetworkLatency(40 * time.Millisecond),
		// So that dqlite's own library soon has a snapshot to import.
		app.WithSnapshotParams(dqlite.SnapshotParams{Threshold: 128, Trailing: 1024}),
	}
	node := must(app.New(*directory, options...))
	check(node.Ready(context.Background()))
	db := must(sql.Open(node.Driver(), "app.db"))
	retry(func(ctx context.Context) error {
		_, err := db.ExecContext(ctx, "CREATE TABLE IF NOT EXISTS t (key TEXT PRIMARY KEY, pad)")
		return err
	})
	fmt.Println("ready")
	writing, stopWriting := context.WithCancel(context.Background())
	go write(writing, db)
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		stopWriting()
		retry(func(ctx context.Context) error { return list(ctx, node, db) })
	}
	stopWriting()
	check(db.Close())
	check(node.Close())
}

func withTLS(path string) app.Option {
	pem := must(os.ReadFile(path))
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(pem)
	return app.WithTLS(app.SimpleTLSConfig(must(tls.X509KeyPair(pem, pem)), pool))
}

func write(writing context.Context, db *sql.DB) {
	start := time.Now().UnixNano()
	for number := 0; writing.Err() == nil; number++ {
		key := fmt.Sprintf("%d-%d-%d", os.Getpid(), start, number)
		ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
		if _, err := db.ExecContext(ctx, "INSERT INTO t VALUES (?, randomblob(99))", key); err == nil {
			fmt.Println("committed", key)
		}
		cancel()
		time.Sleep(5 * time.Millisecond)
	}
}

// list prints the members and the keys in one line each, and the result of an integrity check.
func list(ctx context.Context, node *app.App, db *sql.DB) error {
	leader, err := node.Leader(ctx)
	if err != nil {
		return err
	}
	defer leader.Close()
	var members []client.NodeInfo
	if members, err = leader.Cluster(ctx); err != nil {
		return err
	}
	var keys, integrity string
	const query = "SELECT group_concat(key, ' '), (SELECT * FROM pragma_integrity_check) FROM t"
	if err := db.QueryRowContext(ctx, query).Scan(&keys, &integrity); err != nil {
		return err
	}
	fmt.Printf("members %v\nintegrity %s\nkeys %s\n", members, integrity, keys)
	return nil
}

func retry(attempt func(context.Context) error) {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), 10*requestTimeout)
		err := attempt(ctx)
		cancel()
		if err == nil {
			return
		}
		log.Print(err)
		time.Sleep(100 * time.Millisecond)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
