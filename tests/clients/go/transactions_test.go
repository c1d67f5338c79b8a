package clients

import (
	"context"
	"database/sql"
	"math/rand"
	"sync"
	"testing"
	"time"

	"github.com/canonical/go-dqlite/v3/driver"
)

func TestATransactionIsAllOrNothing(t *testing.T) {
	db := database(t)
	run(t, db, things)
	tx, err := db.Begin()
	if err != nil {
		t.Fatal(err)
	}
	run(t, tx, "INSERT INTO thing (n) VALUES (1)")
	_, err = tx.Exec("INSERT INTO thing (n) VALUES (1)")
	refused(t, err, 2067, "UNIQUE")
	run(t, tx, "SAVEPOINT half; INSERT INTO thing (n) VALUES (2); ROLLBACK TO half; RELEASE half")
	run(t, tx, "INSERT INTO thing (n) VALUES (3)")
	same(t, rows(t, tx, "SELECT n FROM thing"), "[[1] [3]]")
	same(t, rows(t, db, "SELECT n FROM thing"), "[]")
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
	if tx, err = db.Begin(); err != nil {
		t.Fatal(err)
	}
	run(t, tx, "DELETE FROM thing")
	if err := tx.Rollback(); err != nil {
		t.Fatal(err)
	}
	same(t, rows(t, db, "SELECT n FROM thing"), "[[1] [3]]")
}

// Each of these transactions is still open when the last one reads.
func TestTransactionsThatReadDoNotWaitForEachOther(t *testing.T) {
	db := database(t)
	run(t, db, "CREATE TABLE kept (x)")
	for i := 0; i < 32; i++ {
		tx, err := db.BeginTx(patient(t), &sql.TxOptions{ReadOnly: true})
		if err != nil {
			t.Fatalf("transaction %d: %v", i, err)
		}
		defer tx.Rollback()
		same(t, rows(t, tx, "SELECT count(*) FROM kept"), "[[0]]")
	}
}

func TestAWriteDoesNotWaitForTransactionsThatHaveOnlyRead(t *testing.T) {
	db := database(t)
	run(t, db, "CREATE TABLE kept (x)")
	tx, err := db.Begin()
	if err != nil {
		t.Fatal(err)
	}
	defer tx.Rollback()
	same(t, rows(t, tx, "SELECT count(*) FROM kept"), "[[0]]")
	run(t, db, "INSERT INTO kept VALUES (1)")
	same(t, rows(t, tx, "SELECT count(*) FROM kept"), "[[0]]")
}

func TestAWriteDoesNotWaitForRowsThatAreStillRead(t *testing.T) {
	db := database(t)
	run(t, db, "CREATE TABLE kept (x)")
	result, err := db.Query("WITH RECURSIVE up (n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM up " +
		"LIMIT 50000) SELECT n, (SELECT max(x) FROM kept) FROM up")
	if err != nil {
		t.Fatal(err)
	}
	defer result.Close()
	result.Next()
	run(t, db, "INSERT INTO kept VALUES (1)")
}

// transfer moves money in a transaction that reads first, again if another one was in the way.
func transfer(ctx context.Context, db *sql.DB, from, to, amount int) error {
	attempt := func() error {
		tx, err := db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		had := 0
		err = tx.QueryRow("SELECT money FROM account WHERE id = ?", from).Scan(&had)
		if err != nil || had < amount {
			return err
		}
		_, err = tx.Exec("UPDATE account SET money = ? WHERE id = ?", had-amount, from)
		if err == nil {
			_, err = tx.Exec("UPDATE account SET money = money + ? WHERE id = ?", amount, to)
		}
		if err == nil {
			err = tx.Commit()
		}
		return err
	}
	for ctx.Err() == nil {
		if err := attempt(); code(err)&0xff != driver.ErrBusy {
			return err
		}
	}
	return ctx.Err()
}

func TestTransfersKeepTheSumWhenManyAreUnderWay(t *testing.T) {
	db := database(t)
	run(t, db, "CREATE TABLE account (id INTEGER PRIMARY KEY, money INT CHECK (money >= 0))")
	run(t, db, "INSERT INTO account VALUES (0, 100), (1, 100), (2, 100), (3, 100), (4, 100)")
	writers, each := size(t, "WRITERS", 8), size(t, "TRANSFERS", 20)
	ctx := patient(t)
	group := sync.WaitGroup{}
	for writer := 0; writer < writers; writer++ {
		group.Add(1)
		go func(random *rand.Rand) {
			defer group.Done()
			for i := 0; i < each; i++ {
				from := random.Intn(5)
				to := (from + 1 + random.Intn(4)) % 5
				if err := transfer(ctx, db, from, to, random.Intn(30)); err != nil {
					t.Errorf("transfer %d: %v", i, err)
				}
			}
		}(rand.New(rand.NewSource(int64(writer))))
	}
	group.Wait()
	same(t, rows(t, db, "SELECT sum(money) FROM account"), "[[500]]")
}

func TestWritersQueueAndAllSucceed(t *testing.T) {
	db := database(t)
	run(t, db, "CREATE TABLE kept (writer INT, n INT)")
	group := sync.WaitGroup{}
	writers := size(t, "WRITERS", 8) * 4
	for writer := 0; writer < writers; writer++ {
		group.Add(1)
		go func(writer int) {
			defer group.Done()
			for n := 0; n < 10; n++ {
				if _, err := db.Exec("INSERT INTO kept VALUES (?, ?)", writer, n); err != nil {
					t.Errorf("writer %d: %v", writer, err)
				}
			}
		}(writer)
	}
	group.Wait()
	found := rows(t, db, "SELECT count(*), count(DISTINCT writer * 10 + n) FROM kept")[0]
	if found[0] != int64(writers*10) || found[1] != found[0] {
		t.Errorf("%v rows and different ones, where %d were written", found, writers*10)
	}
}

// Code 5 says that nothing was done. Who holds the turn is not harmed by those that wait.
func TestAWriteBehindAnActiveTransactionIsToldThatTheDatabaseIsBusy(t *testing.T) {
	t.Parallel()
	db := database(t)
	run(t, db, "CREATE TABLE kept (x)")
	tx, err := db.Begin()
	if err != nil {
		t.Fatal(err)
	}
	defer tx.Rollback()
	run(t, tx, "INSERT INTO kept VALUES (1)")
	waiter := make(chan error, 1)
	go func() {
		_, err := db.Exec("INSERT INTO kept VALUES (2)")
		waiter <- err
	}()
	for len(waiter) == 0 {
		run(t, tx, "UPDATE kept SET x = 1")
		time.Sleep(100 * time.Millisecond)
	}
	refused(t, <-waiter, 5, "")
	if err := tx.Commit(); err != nil {
		t.Error(err)
	}
	run(t, db, "INSERT INTO kept VALUES (3)")
	same(t, rows(t, db, "SELECT x FROM kept"), "[[1] [3]]")
}

func TestACancelledTransactionIsRolledBackAndItsTurnIsFree(t *testing.T) {
	db := database(t)
	run(t, db, "CREATE TABLE kept (x)")
	ctx, cancel := context.WithCancel(patient(t))
	tx, err := db.BeginTx(ctx, nil)
	if err != nil {
		t.Fatal(err)
	}
	run(t, tx, "INSERT INTO kept VALUES (1)")
	cancel()
	run(t, db, "INSERT INTO kept VALUES (2)")
	same(t, rows(t, db, "SELECT x FROM kept"), "[[2]]")
}

// A program whose deadline has passed may go on with the same pool at once.
func TestALongStatementEndsWithItsDeadline(t *testing.T) {
	db := database(t)
	run(t, db, "CREATE TABLE kept (x)")
	ctx, cancel := context.WithTimeout(context.Background(), 200*time.Millisecond)
	defer cancel()
	_, err := db.ExecContext(ctx, "INSERT INTO kept WITH RECURSIVE up (n) AS "+
		"(VALUES (1) UNION ALL SELECT n + 1 FROM up) SELECT count(*) FROM up")
	if err == nil {
		t.Error("a statement without an end has ended")
	}
	run(t, db, "INSERT INTO kept VALUES (2)")
	same(t, rows(t, db, "SELECT x FROM kept"), "[[2]]")
}
