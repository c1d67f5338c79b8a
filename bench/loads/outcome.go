package main

import (
	"errors"
	"sync"
	"time"

	dqlite "github.com/canonical/go-dqlite/v3/driver"
)

// The pauses of SQLite's busy handler, which the other workloads of ringlite-bench also use.
var busyPausesMs = []time.Duration{1, 2, 5, 10, 15, 20, 25, 25, 25, 50, 50, 100}

// outcome is Outcome of bench/src/generator.rs.
type outcome struct {
	Latencies []time.Duration `json:"latencies_ns,omitempty"`
	// The operations that count for the throughput.
	Completed int64 `json:"completed"`
	Total     int64 `json:"total"`
	Busy      int64 `json:"busy"`
}

// recorder collects the operations that end within a window, after a warm-up.
type recorder struct {
	opens, closes time.Time
	mutex         sync.Mutex
	outcome       outcome
}

// newRecorder returns one whose window is closed.
func newRecorder() *recorder {
	return &recorder{}
}

// repeat calls each client's operation back to back, until the window closes.
func (r *recorder) repeat(clients []func() error, warmUp, length time.Duration) error {
	r.opens = time.Now().Add(warmUp)
	r.closes = r.opens.Add(length)
	failures := make([]error, len(clients))
	var running sync.WaitGroup
	for index, operation := range clients {
		running.Go(func() {
			for start := time.Now(); start.Before(r.closes); start = time.Now() {
				if failures[index] = operation(); failures[index] != nil {
					return
				}
				r.count(time.Since(start))
			}
		})
	}
	running.Wait()
	return errors.Join(failures...)
}

func (r *recorder) isOpen() bool {
	now := time.Now()
	return now.After(r.opens) && now.Before(r.closes)
}

func (r *recorder) count(latency time.Duration) {
	r.mutex.Lock()
	defer r.mutex.Unlock()
	r.outcome.Total++
	if r.isOpen() {
		r.outcome.Completed++
		r.outcome.Latencies = append(r.outcome.Latencies, latency)
	}
}

// whileBusy repeats an attempt while another writer has the lock, and counts those failures.
func (r *recorder) whileBusy(attempt func() error) error {
	for failures := 0; ; failures++ {
		err := attempt()
		var rejected dqlite.Error
		if !errors.As(err, &rejected) || rejected.Code&0xff != dqlite.ErrBusy {
			return err
		}
		r.mutex.Lock()
		if r.isOpen() {
			r.outcome.Busy++
		}
		r.mutex.Unlock()
		time.Sleep(busyPausesMs[min(failures, len(busyPausesMs)-1)] * time.Millisecond)
	}
}
