package clients

import (
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/canonical/go-dqlite/v3/client"
	dqlite "github.com/canonical/go-dqlite/v3/driver"

	"ringlite.invalid/clients/nodes"
)

// A key is one row that somebody wanted to write.
type key struct{ writer, n int64 }

// The driver repeats a write after io.EOF, whatever the server does. This connection hides that
// error, so that only the server's responses cause repetitions.
type unrepeated struct{ net.Conn }

func (conn unrepeated) Read(bytes []byte) (int, error) {
	count, err := conn.Conn.Read(bytes)
	if err == io.EOF {
		err = errors.New("hidden EOF")
	}
	return count, err
}

func TestWhatWasAcknowledgedSurvivesTheLeaderAndNothingIsThereTwice(t *testing.T) {
	cluster := own(t, 3)
	dial := func(ctx context.Context, address string) (net.Conn, error) {
		conn, err := client.DefaultDialFunc(ctx, address)
		return unrepeated{conn}, err
	}
	db := open(t, cluster, "work.db", dqlite.WithDialFunc(dial))
	run(t, db, "CREATE TABLE work (writer INT, n INT)")
	lock := sync.Mutex{}
	acknowledged, told := map[key]bool{}, map[string]int{}
	count := int64(0)
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	group := sync.WaitGroup{}
	for writer := 0; writer < size(t, "WRITERS", 8); writer++ {
		group.Add(1)
		go func(writer int64) {
			defer group.Done()
			for n := int64(0); ctx.Err() == nil; n++ {
				_, err := db.Exec("INSERT INTO work VALUES (?, ?)", writer, n)
				lock.Lock()
				if err == nil {
					acknowledged[key{writer, n}] = true
					atomic.AddInt64(&count, 1)
				} else {
					told[fmt.Sprintf("%d %v", code(err), err)]++
				}
				lock.Unlock()
			}
		}(int64(writer))
	}
	more := func(what string) {
		t.Helper()
		before := atomic.LoadInt64(&count)
		err := nodes.Await(what, func(context.Context) (bool, error) {
			return atomic.LoadInt64(&count) > before+50, nil
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	for round := 0; round < size(t, "FAILOVERS", 2); round++ {
		more("writes are acknowledged")
		leader, victim, err := cluster.Leader(patient(t))
		if err != nil {
			t.Fatal(err)
		}
		leader.Close()
		victim.End([]syscall.Signal{syscall.SIGKILL, syscall.SIGTERM}[round%2])
		more("writes are acknowledged without the leader")
		if err := victim.Start(); err != nil {
			t.Fatal(err)
		}
	}
	stop()
	group.Wait()
	t.Log("errors:", told)
	for text := range told {
		// The leader may step down or exit before a new connection has opened the database. The
		// statement has not been sent then. The driver starts a network error with "call".
		if strings.Contains(text, "failed to open database: not leader") ||
			strings.Contains(text, "failed to open database: call open") {
			continue
		}
		if !strings.HasPrefix(text, "10500 ") && !strings.HasSuffix(text, "EOF") {
			t.Errorf("an error that the manual does not know: %s", text)
		}
	}
	found := map[key]int{}
	for _, row := range rows(t, db, "SELECT writer, n FROM work") {
		found[key{row[0].(int64), row[1].(int64)}]++
	}
	for one := range acknowledged {
		if found[one] == 0 {
			t.Errorf("%v was acknowledged and is lost", one)
		}
	}
	for one, times := range found {
		if times > 1 {
			t.Errorf("%v is there %d times", one, times)
		}
	}
}

// A broken connection loses the answer to the next statement that writes, behind the node's back.
type broken struct {
	net.Conn
	with  error
	armed *int32
	lost  bool
}

func (b *broken) Write(data []byte) (int, error) {
	// The body of such a request is the number of the database in eight bytes, and then the text.
	writes := len(data) > 14 && string(data[8:14]) == "INSERT"
	if writes && atomic.CompareAndSwapInt32(b.armed, 1, 0) {
		b.lost = true
	}
	return b.Conn.Write(data)
}

func (b *broken) Read(data []byte) (int, error) {
	count, err := b.Conn.Read(data)
	if b.lost {
		b.Conn.Close()
		return 0, b.with
	}
	return count, err
}

// What docs/guides/clients.md tells of a lone write whose answer is lost: it depends on how the connection
// has ended.
func TestALoneWriteIsRepeatedAfterItsConnectionEnds(t *testing.T) {
	reset := &net.OpError{Op: "read", Net: "tcp", Err: syscall.ECONNRESET}
	for _, with := range []error{reset, io.EOF} {
		armed := int32(0)
		dial := func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := client.DefaultDialFunc(ctx, address)
			return &broken{Conn: conn, with: with, armed: &armed}, err
		}
		db := database(t, dqlite.WithDialFunc(dial))
		run(t, db, "CREATE TABLE kept (x)")
		atomic.StoreInt32(&armed, 1)
		_, err := db.Exec("INSERT INTO kept VALUES (1)")
		copies := len(rows(t, db, "SELECT x FROM kept"))
		if copies != 2 || err != nil {
			t.Errorf("after %v: %d rows, and the program was told %v", with, copies, err)
		}
		// In a transaction nothing is repeated, and the program hears of it.
		atomic.StoreInt32(&armed, 1)
		tx, err := db.Begin()
		if err != nil {
			t.Fatal(err)
		}
		if _, err = tx.Exec("INSERT INTO kept VALUES (2)"); err == nil {
			t.Errorf("after %v the program was told nothing", with)
		}
		if !errors.Is(err, driver.ErrBadConn) {
			t.Errorf("after %v the program was told %v", with, err)
		}
		tx.Rollback()
		same(t, rows(t, db, "SELECT count(*) FROM kept WHERE x = 2"), "[[0]]")
	}
}

// The driver's rows of a prepared statement panic at the errors that send a program to another
// leader.
func TestRowsOfAPreparedStatementSurviveATransferOfLeadership(t *testing.T) {
	cluster := own(t, 3)
	db := open(t, cluster, "many.db")
	count := many(t, db)
	prepared, err := db.Prepare("SELECT n, text || hex(zeroblob(200)) FROM many")
	if err != nil {
		t.Fatal(err)
	}
	result, err := prepared.Query()
	if err != nil {
		t.Fatal(err)
	}
	result.Next()
	leader, node, err := cluster.Leader(patient(t))
	if err != nil {
		t.Fatal(err)
	}
	defer leader.Close()
	if err := leader.Transfer(patient(t), node.ID%3+1); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if trouble := recover(); trouble != nil {
			t.Errorf("the program has ended: %v", trouble)
		}
	}()
	n := 1
	for ; result.Next(); n++ {
	}
	if n != count && result.Err() == nil {
		t.Errorf("%d rows of %d, and no error", n, count)
	}
}
