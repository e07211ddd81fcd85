package client

import (
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// The client assumes that a large message is arriving if inflowBytes have been received since the last message, and
// the next message is still incomplete inflowPeriod later. That must be well before the router gives up a silent node.
const (
	inflowBytes  = 16 << 10
	inflowPeriod = 200 * time.Millisecond
)

// inflow delivers the messages of a connection. The node's signs of life (empty messages) would be stuck behind a large
// message, so inflow generates them itself while one is arriving.
type inflow struct {
	// onReceiving, if not nil, is called before each generated sign of life.
	onReceiving func()
	// bytes counts the bytes received since the last delivery.
	bytes atomic.Int64

	// mu serializes the deliveries, and guards the fields below.
	mu sync.Mutex
	// callback receives the deliveries. It is nil after the connection has failed.
	callback func([]*flotillav1.Response, error)
	// thresholdTime is when bytes reached inflowBytes, or zero.
	thresholdTime time.Time
}

func (f *inflow) deliver(responses []*flotillav1.Response, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.restart()
	f.callback(responses, err)
	if err != nil {
		f.callback = nil
	}
}

func (f *inflow) restart() {
	f.bytes.Store(0)
	f.thresholdTime = time.Time{}
}

// count records that bytes have arrived. It generates a sign of life if they seem to belong to a large message.
func (f *inflow) count(bytes int) {
	if f.bytes.Add(int64(bytes)) < inflowBytes || !f.mu.TryLock() {
		return
	}
	defer f.mu.Unlock()
	switch {
	case f.thresholdTime.IsZero():
		f.thresholdTime = time.Now()
	case f.callback != nil && time.Since(f.thresholdTime) >= inflowPeriod:
		f.restart()
		if f.onReceiving != nil {
			f.onReceiving()
		}
		f.callback(nil, nil)
	}
}
