//go:build long

package clients

// libSQL's driver for database/sql, as it is published. All requests go to a follower.

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"math/rand"
	"os"
	"os/exec"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	_ "github.com/tursodatabase/libsql-client-go/libsql"

	"ringlite.invalid/clients/nodes"
)

const (
	libsqlAccounts = 5
	libsqlBalance  = 1_000_000
)

// libsqlURL is the URL of a new database at a follower, and the leader.
func libsqlURL(t *testing.T, cluster *nodes.Cluster) (string, *nodes.Node) {
	t.Helper()
	connection, leader, err := cluster.Leader(patient(t))
	if err != nil {
		t.Fatal(err)
	}
	connection.Close()
	follower := cluster.Nodes[int(leader.ID)%len(cluster.Nodes)]
	return fmt.Sprintf("http://%s/hrana/%s/", follower.Address, unused(t)), leader
}

func openLibsql(t *testing.T, url string) *sql.DB {
	t.Helper()
	db, err := sql.Open("libsql", url)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { db.Close() })
	return db
}

func TestTheLibsqlExampleWorks(t *testing.T) {
	url, _ := libsqlURL(t, shared)
	example := exec.Command("go", "run", ".")
	example.Dir = "../../../docs/examples/go"
	example.Env = append(os.Environ(), "DATABASE_URL="+url)
	output, err := example.CombinedOutput()
	if err != nil || string(output) != "1: 90\n2: 110\n" {
		t.Errorf("%v\n%s", err, output)
	}
}

func TestLibsqlValuesSurviveARoundTrip(t *testing.T) {
	url, _ := libsqlURL(t, shared)
	db := openLibsql(t, url)
	run(t, db, "CREATE TABLE v (value); CREATE TABLE times (at DATETIME)")
	for number, value := range []interface{}{
		nil, int64(math.MinInt64), int64(math.MaxInt64), 0.1, 3.0, "", "é \"\\\n\x00🦀",
		[]byte{1}, []byte{1, 2}, []byte{255, 2, 3},
	} {
		id, _ := run(t, db, "INSERT INTO v VALUES (?)", value).LastInsertId()
		found := rows(t, db, "SELECT value FROM v WHERE rowid = :id", sql.Named("id", id))
		if id != int64(number+1) || !reflect.DeepEqual(found[0][0], value) {
			t.Errorf("row %d has %#v, wanted %#v", id, found, value)
		}
	}
	run(t, db, "INSERT INTO times VALUES (?)", time.Date(2024, 2, 29, 13, 14, 15, 0, time.UTC))
	same(t, rows(t, db, "SELECT at FROM times"), "[[2024-02-29 13:14:15 +0000 UTC]]")
}

func TestALibsqlScriptRollsBackItsTransactionAfterAnError(t *testing.T) {
	url, _ := libsqlURL(t, shared)
	db := openLibsql(t, url)
	run(t, db, "CREATE TABLE t (x UNIQUE)")
	_, err := db.Exec("BEGIN; INSERT INTO t VALUES (1); INSERT INTO t VALUES (1); COMMIT")
	if !strings.Contains(fmt.Sprint(err), "UNIQUE constraint failed") {
		t.Errorf("the error is %v", err)
	}
	same(t, rows(t, db, "SELECT count(*) FROM t"), "[[0]]")
}

// moveMoney computes the balances in the client, so that a lost update changes the sum.
func moveMoney(db *sql.DB, id string, committing chan<- bool) (reachedCommit bool, err error) {
	tx, err := db.Begin()
	if err != nil {
		return false, err
	}
	defer tx.Rollback()
	accounts, amount := rand.Perm(libsqlAccounts), 1+rand.Intn(100)
	for side, change := range []int{-amount, amount} {
		account, balance := accounts[side], 0
		err = tx.QueryRow("SELECT balance FROM accounts WHERE id = ?", account).Scan(&balance)
		if err != nil {
			return false, err
		}
		_, err = tx.Exec("UPDATE accounts SET balance = ? WHERE id = ?", balance+change, account)
		if err != nil {
			return false, err
		}
	}
	const record = "INSERT INTO transfers VALUES (?, ?, ?, ?)"
	if _, err = tx.Exec(record, id, accounts[0], accounts[1], amount); err != nil {
		return false, err
	}
	select {
	case committing <- true:
	default:
	}
	return true, tx.Commit()
}

// auditTransfers checks the balances against the recorded transfers, and those against outcomes.
func auditTransfers(t *testing.T, db *sql.DB, outcomes *sync.Map) {
	t.Helper()
	same(t, rows(t, db, "SELECT id FROM transfers GROUP BY id HAVING count(*) > 1"), "[]")
	same(t, rows(t, db, `SELECT * FROM accounts a WHERE balance != ? + (SELECT
		total(amount * ((target = a.id) - (source = a.id))) FROM transfers)`, libsqlBalance), "[]")
	applied, counts := map[interface{}]bool{}, map[interface{}]int{}
	for _, row := range rows(t, db, "SELECT id FROM transfers") {
		applied[row[0]] = true
	}
	outcomes.Range(func(id, outcome interface{}) bool {
		counts[fmt.Sprint(outcome, "/", applied[id])]++
		if outcome != "unknown" && applied[id] != (outcome == "ok") {
			t.Errorf("the outcome of %v is %v, and applied is %v", id, outcome, applied[id])
		}
		return true
	})
	t.Log("outcome/applied:", counts)
}

// transferDuringFailover kills the leader under load, and restarts it afterwards.
func transferDuringFailover(t *testing.T, cluster *nodes.Cluster) {
	url, leader := libsqlURL(t, cluster)
	db := openLibsql(t, url)
	run(t, db, "CREATE TABLE accounts (id INTEGER PRIMARY KEY, balance INTEGER)")
	// The id of a transfer is no key, so that a second execution would leave a second row.
	run(t, db, "CREATE TABLE transfers (id TEXT, source INT, target INT, amount INT)")
	for account := 0; account < libsqlAccounts; account++ {
		run(t, db, "INSERT INTO accounts VALUES (?, ?)", account, libsqlBalance)
	}
	outcomes, group, acknowledged := sync.Map{}, sync.WaitGroup{}, int64(0)
	committing := make(chan bool)
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	for worker := 0; worker < size(t, "WRITERS", 4); worker++ {
		group.Add(1)
		go func(worker int) {
			defer group.Done()
			for number := 0; ctx.Err() == nil; number++ {
				id := fmt.Sprintf("%d-%d", worker, number)
				switch reachedCommit, err := moveMoney(db, id, committing); {
				case err == nil:
					outcomes.Store(id, "ok")
					atomic.AddInt64(&acknowledged, 1)
				case reachedCommit:
					outcomes.Store(id, "unknown")
				default:
					outcomes.Store(id, "rolled back")
				}
			}
		}(worker)
	}
	progress := func() {
		goal := atomic.LoadInt64(&acknowledged) + 12
		err := nodes.Await("transfers are acknowledged", func(ctx context.Context) (bool, error) {
			sum := 0
			err := db.QueryRowContext(ctx, "SELECT sum(balance) FROM accounts").Scan(&sum)
			if err == nil && sum != libsqlAccounts*libsqlBalance {
				t.Errorf("the sum is %d", sum)
			}
			return err == nil && atomic.LoadInt64(&acknowledged) >= goal, err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	progress()
	select {
	case <-committing: // The leader dies at a random stage of a commit.
		time.Sleep(time.Duration(rand.Intn(4000)) * time.Microsecond)
	case <-patient(t).Done():
		t.Fatal("no transaction reaches its commit")
	}
	leader.End(syscall.SIGKILL)
	progress()
	stop()
	group.Wait()
	auditTransfers(t, db, &outcomes)
	if err := leader.Start(); err != nil {
		t.Fatal(err)
	}
}

func TestLibsqlTransactionsKeepTheSumThroughFailovers(t *testing.T) {
	cluster := own(t, 3)
	for round := 0; round < size(t, "FAILOVERS", 1); round++ {
		transferDuringFailover(t, cluster)
	}
}
