package shardkv

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
)

// signPeriod is the time between two signs of life.
const signPeriod = 500 * time.Millisecond

// signsOfLife sends an empty message on each stream whose client has to wait. The client would otherwise take the node
// for dead, and send its requests again. All streams share one timer, so that idle ones cost next to nothing.
type signsOfLife struct {
	streams sync.Map // The keys are the *batchStream of clients.
}

func (s *signsOfLife) run(ctx context.Context) {
	for tick.Sleep(ctx, signPeriod) == nil {
		for key := range s.streams.Range {
			if b := key.(*batchStream); b.waiting.Load() > 0 || admitrpc.Waiting(b.ctx) {
				b.signDue.Store(true)
				signal(b.arrived)
			}
		}
	}
}
