package shardkv

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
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

// oldClientWaitLimit returns how long a message of the given length may wait for memory on a
// stream without a deadline. limited is false below 2 MiB.
//
// Clients up to 0.4.0 repeat a request after 2 s plus limits.ExtraTime, even if they get keepalives,
// and ignore the response to the earlier attempt. If messages waited longer than that, the node would only
// ever run attempts that the client has abandoned. So the node ends the stream after half of that
// time, and the client sends the request again. Newer clients set a deadline on streams with large messages.
func oldClientWaitLimit(length int) (limit time.Duration, limited bool) {
	return time.Second + limits.ExtraTime(length)/2, length >= 2<<20
}
