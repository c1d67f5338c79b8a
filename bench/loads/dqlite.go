package main

import (
	"context"
	"database/sql/driver"

	"github.com/canonical/go-dqlite/v3/client"
	dqlite "github.com/canonical/go-dqlite/v3/driver"
)

// connect returns the source of connections to a database, over dqlite's protocol.
func connect(leader, database string) (driver.Connector, error) {
	store := client.NewInmemNodeStore()
	if err := store.Set(context.Background(), []client.NodeInfo{{Address: leader}}); err != nil {
		return nil, err
	}
	connections, err := dqlite.New(store)
	if err != nil {
		return nil, err
	}
	return connections.OpenConnector(database)
}
