package main

import (
	"context"
	"database/sql"
	"sync/atomic"
	"time"

	tpc "github.com/pingcap/go-tpc/pkg/workload"
	gotpc "github.com/pingcap/go-tpc/tpcc"
)

// The indexes that go-tpc defines inside CREATE TABLE, which SQLite does not allow.
var tpccIndexes = []string{
	"CREATE INDEX idx_customer ON customer (c_w_id, c_d_id, c_last, c_first)",
	"CREATE INDEX idx_order ON orders (o_w_id, o_d_id, o_c_id, o_id)",
	"CREATE INDEX idx_h_w_id ON history (h_w_id)",
	"CREATE INDEX idx_h_c_w_id ON history (h_c_w_id)",
}

// Without it, consistency condition 10 scans the history once for each customer.
const tpccCheckIndex = "CREATE INDEX checked ON history (h_c_w_id, h_c_d_id, h_c_id)"

// tpcc is the five transactions of TPC-C on one warehouse, without keying and think times.
type tpcc struct{ leader string }

// tpccSession is go-tpc's workload on a pool of connections.
type tpccSession struct {
	load     tpc.Workloader
	db       *sql.DB
	recorder *recorder
	// The committed new orders within the recorder's window.
	newOrders atomic.Int64
}

func (t *tpcc) open(terminals int) (*tpccSession, error) {
	connector, err := connect(t.leader, "tpcc")
	if err != nil {
		return nil, err
	}
	session := &tpccSession{recorder: newRecorder()}
	session.db = sql.OpenDB(dialect{connector, session})
	session.load, err = gotpc.NewWorkloader(session.db, &gotpc.Config{
		Threads: terminals, Parts: 1, Warehouses: 1, MaxMeasureLatency: time.Minute,
	})
	return session, err
}

func (t *tpcc) prepare() error {
	session, err := t.open(1)
	if err != nil {
		return err
	}
	defer session.db.Close()
	thread := session.load.InitThread(context.Background(), 0)
	if err := session.load.Prepare(thread, 0); err != nil {
		return err
	}
	for _, index := range tpccIndexes {
		if _, err := session.db.Exec(index); err != nil {
			return err
		}
	}
	return nil
}

// run reports the latency of all transactions, but the throughput of new orders, as TPC-C does.
func (t *tpcc) run(terminals int, warmUp, length time.Duration) (*outcome, error) {
	session, err := t.open(terminals)
	if err != nil {
		return nil, err
	}
	defer session.db.Close()
	clients := make([]func() error, terminals)
	for terminal := range clients {
		thread := session.load.InitThread(context.Background(), terminal)
		clients[terminal] = func() error { return session.load.Run(thread, terminal) }
	}
	err = session.recorder.repeat(clients, warmUp, length)
	session.recorder.outcome.Completed = session.newOrders.Load()
	return &session.recorder.outcome, err
}

// check runs the consistency conditions that go-tpc checks after a run.
func (t *tpcc) check() error {
	session, err := t.open(1)
	if err != nil {
		return err
	}
	defer session.db.Close()
	if _, err := session.db.Exec(tpccCheckIndex); err != nil {
		return err
	}
	return session.load.Check(session.load.InitThread(context.Background(), 0), 0)
}
