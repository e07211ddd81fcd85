package shardkv

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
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

// waitOfReleasedClient returns how long a message may wait for memory on a stream without a deadline.
//
// Clients up to 0.4.0 repeat a request after 2 s plus limits.ExtraTime despite signs of life, and ignore the response to
// the earlier attempt. In a longer queue, the node would only ever run attempts that have been given up. So it ends the
// stream after half of that time, and the client sends the request again. Later clients give large messages a deadline.
func waitOfReleasedClient(length int) (limit time.Duration, limited bool) {
	return time.Second + limits.ExtraTime(length)/2, length >= 2<<20
}
