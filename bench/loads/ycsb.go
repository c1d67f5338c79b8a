package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/magiconair/properties"
	_ "github.com/pingcap/go-ycsb/db/etcd"
	"github.com/pingcap/go-ycsb/pkg/measurement"
	_ "github.com/pingcap/go-ycsb/pkg/workload"
	goycsb "github.com/pingcap/go-ycsb/pkg/ycsb"
)

const ycsbRecords = 10_000

// The shares of reads, updates and read-modify-writes in the core workloads.
var ycsbMixes = map[string][3]string{
	"ycsb-a": {"0.5", "0.5", "0"},
	"ycsb-b": {"0.95", "0.05", "0"},
	"ycsb-c": {"1", "0", "0"},
	"ycsb-f": {"0.5", "0", "0.5"},
}

// ycsb is one of the core workloads, on records of ten fields of 100 bytes.
type ycsb struct {
	load     goycsb.Workload
	db       goycsb.DB
	recorder *recorder
}

func newYCSB(protocol, leader, name string) (*ycsb, error) {
	mix, isKnown := ycsbMixes[name]
	if !isKnown {
		return nil, fmt.Errorf("there is no workload %s", name)
	}
	settings := properties.LoadMap(map[string]string{
		"recordcount":               strconv.Itoa(ycsbRecords),
		"readproportion":            mix[0],
		"updateproportion":          mix[1],
		"readmodifywriteproportion": mix[2],
		"requestdistribution":       "zipfian",
		// go-ycsb's etcd binding replaces the whole record with the updated fields.
		"writeallfields": "true",
		"etcd.endpoints": leader,
	})
	measurement.InitMeasure(settings)
	load, err := goycsb.GetWorkloadCreator("core").Create(settings)
	if err != nil {
		return nil, err
	}
	y := &ycsb{load: load, recorder: newRecorder()}
	switch protocol {
	case "etcd":
		y.db, err = goycsb.GetDBCreator("etcd").Create(settings)
	case "dqlite":
		y.db, err = newDqliteTable(leader, y.recorder)
	case "rqlite":
		y.db, err = newRqliteTable(leader)
	default:
		err = fmt.Errorf("there is no protocol %s", protocol)
	}
	return y, err
}

func (y *ycsb) thread(index, count int) context.Context {
	return y.db.InitThread(y.load.InitThread(context.Background(), index, count), index, count)
}

func (y *ycsb) prepare() error {
	const clients = 8
	if table, isSQL := y.db.(*sqlTable); isSQL {
		if err := table.create(y.thread(0, 1)); err != nil {
			return err
		}
	}
	results := make(chan error)
	for index := range clients {
		go func() {
			var err error
			thread := y.thread(index, clients)
			for inserted := 0; inserted < ycsbRecords/clients && err == nil; inserted++ {
				err = y.load.DoInsert(thread, y.db)
			}
			results <- err
		}()
	}
	var err error
	for range clients {
		err = errors.Join(err, <-results)
	}
	// go-ycsb's Zipfian distribution includes the key after the last record.
	return errors.Join(err, y.load.DoInsert(y.thread(0, 1), y.db))
}

func (y *ycsb) run(count int, warmUp, length time.Duration) (*outcome, error) {
	clients := make([]func() error, count)
	for index := range clients {
		thread := y.thread(index, count)
		clients[index] = func() error { return y.load.DoTransaction(thread, y.db) }
	}
	err := y.recorder.repeat(clients, warmUp, length)
	return &y.recorder.outcome, err
}

// check has nothing to add: a read fails unless it finds its record.
func (y *ycsb) check() error { return nil }
