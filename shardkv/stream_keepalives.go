package shardkv

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
)

// keepalivePeriod is the time between two keepalives.
const keepalivePeriod = 500 * time.Millisecond

// keepalives sends an empty message on each stream whose client has to wait. Otherwise the
// client would consider the node dead, and send its requests again. All streams share one
// timer, so that idle streams cost almost nothing.
type keepalives struct {
	streams sync.Map // The keys are the *batchStream of clients.
}

func (s *keepalives) run(ctx context.Context) {
	for tick.Sleep(ctx, keepalivePeriod) == nil {
		for key := range s.streams.Range {
			if b := key.(*batchStream); b.waitingRequests.Load() > 0 || admitrpc.IsWaiting(b.ctx) {
				b.keepAlive()
			}
		}
	}
}
