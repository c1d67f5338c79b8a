// Command ringlite-bench-loads runs workloads that others have defined: go-tpc's TPC-C and
// go-ycsb's YCSB. ringlite-bench starts the cluster, calls this program, and reads its result.
//
//	ringlite-bench-loads PROTOCOL LEADER WORKLOAD prepare
//	ringlite-bench-loads PROTOCOL LEADER WORKLOAD run CLIENTS WARM_UP LENGTH
//	ringlite-bench-loads PROTOCOL LEADER WORKLOAD check
//
// PROTOCOL is dqlite, rqlite or etcd. WORKLOAD is tpcc, ycsb-a, ycsb-b, ycsb-c or ycsb-f. The last
// line that run prints is its result as JSON.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"
)

// A workload on one cluster.
type workload interface {
	// prepare creates and fills its tables.
	prepare() error
	run(clients int, warmUp, length time.Duration) (*outcome, error)
	// check verifies what the runs have left in the database.
	check() error
}

var errUsage = errors.New(
	"usage: PROTOCOL LEADER WORKLOAD prepare | check | run CLIENTS WARM_UP LENGTH")

func main() {
	if err := perform(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

func perform(arguments []string) error {
	if len(arguments) < 4 {
		return errUsage
	}
	load, err := newWorkload(arguments[0], arguments[1], arguments[2])
	if err != nil {
		return err
	}
	switch action, rest := arguments[3], arguments[4:]; {
	case action == "prepare":
		return load.prepare()
	case action == "check":
		return load.check()
	case action == "run" && len(rest) == 3:
		return measure(load, rest)
	}
	return errUsage
}

func newWorkload(protocol, leader, name string) (workload, error) {
	if name != "tpcc" {
		return newYCSB(protocol, leader, name)
	}
	if protocol != "dqlite" {
		return nil, fmt.Errorf("tpcc needs interactive transactions, which %s lacks", protocol)
	}
	return &tpcc{leader}, nil
}

func measure(load workload, arguments []string) error {
	clients, badClients := strconv.Atoi(arguments[0])
	warmUp, badWarmUp := time.ParseDuration(arguments[1])
	length, badLength := time.ParseDuration(arguments[2])
	if err := errors.Join(badClients, badWarmUp, badLength); err != nil {
		return err
	}
	result, err := load.run(clients, warmUp, length)
	if err != nil {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}
