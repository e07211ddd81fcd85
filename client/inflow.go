package client

import (
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// A message counts as still arriving if so many bytes have come in without completing one, for so long.
const (
	inflowBytes  = 16 << 10
	inflowPeriod = 500 * time.Millisecond
)

// inflow delivers the messages of a connection. While a long one arrives, the node's signs of life would be stuck behind
// it, so inflow delivers its own.
type inflow struct {
	// receiving is called before each of these signs, unless it is nil.
	receiving func()
	// bytes have arrived since the last delivery.
	bytes atomic.Int64

	mu sync.Mutex // It orders the deliveries, and guards the following fields.
	// to is nil after the connection has failed.
	to func([]*flotillav1.Response, error)
	// since is when bytes reached inflowBytes, or zero.
	since time.Time
}

func (f *inflow) deliver(responses []*flotillav1.Response, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.restart()
	f.to(responses, err)
	if err != nil {
		f.to = nil
	}
}

func (f *inflow) restart() {
	f.bytes.Store(0)
	f.since = time.Time{}
}

func (f *inflow) count(bytes int) {
	if f.bytes.Add(int64(bytes)) < inflowBytes || !f.mu.TryLock() {
		return
	}
	defer f.mu.Unlock()
	switch {
	case f.since.IsZero():
		f.since = time.Now()
	case f.to != nil && time.Since(f.since) >= inflowPeriod:
		f.restart()
		if f.receiving != nil {
			f.receiving()
		}
		f.to(nil, nil)
	}
}
