// Package tally counts the records of the programs `bounce`, for tests/lib/bounce_clients.sh.
package tally

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"
)

// Tally is safe for concurrent use. Each record must have another value.
type Tally struct {
	acked, read, failed     atomic.Int64
	ackedValues, readValues sync.Map
}

func (t *Tally) Acked(value []byte) {
	t.ackedValues.Store(string(value), nil)
	t.acked.Add(1)
}

func (t *Tally) Read(value []byte) {
	t.readValues.Store(string(value), nil)
	t.read.Add(1)
}

func (t *Tally) Failed() { t.failed.Add(1) }

// PrintRegularly prints the progress five times per second, and never returns.
func (t *Tally) PrintRegularly() {
	for range time.Tick(200 * time.Millisecond) {
		t.print()
	}
}

// Finish waits for at most a minute until every acknowledged record has been read.
func (t *Tally) Finish() error {
	defer t.print()
	for deadline := time.Now().Add(time.Minute); t.unread() > 0; time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			return fmt.Errorf("%d acknowledged records were never read", t.unread())
		}
	}
	return nil
}

func (t *Tally) unread() (count int) {
	for value := range t.ackedValues.Range {
		if _, found := t.readValues.Load(value); !found {
			count++
		}
	}
	return count
}

func (t *Tally) print() {
	fmt.Println(time.Now().UnixMilli(), t.acked.Load(), t.read.Load(), t.failed.Load())
}
