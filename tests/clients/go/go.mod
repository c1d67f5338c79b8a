module ringlite.invalid/clients

go 1.27

require (
	github.com/canonical/go-dqlite/v3 v3.0.4
	github.com/rqlite/gorqlite v0.0.0-20261020015727-7224ce2bd419
	github.com/tursodatabase/libsql-client-go v0.0.0-20260528064733-9d5d30a29a60
	gorm.io/driver/sqlite v1.6.0
	gorm.io/gorm v1.31.2
)

require (
	github.com/Rican7/retry v0.3.1 // indirect
	github.com/antlr4-go/antlr/v4 v4.13.1 // indirect
	github.com/coder/websocket v1.8.17 // indirect
	github.com/google/renameio v1.0.1 // indirect
	github.com/jinzhu/inflection v1.0.0 // indirect
	github.com/jinzhu/now v1.1.5 // indirect
	github.com/mattn/go-sqlite3 v1.14.58 // indirect
	github.com/pkg/errors v0.9.1 // indirect
	golang.org/x/exp v0.0.0-20261211212107-2c960c75c82f // indirect
	golang.org/x/sync v0.25.0 // indirect
	golang.org/x/text v0.45.0 // indirect
	gopkg.in/yaml.v2 v2.4.0 // indirect
)
