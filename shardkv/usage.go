package shardkv

import (
	"context"
	"errors"
	"math/rand/v2"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/sampling"
)

var errNoReplica = errors.New("the node has no working replica")

// SampleUsage samples the keys in a server's replicas, as background work. It takes a few seconds at most, however
// large they are. The response has a problem for each group that it could not read before ctx ended. Calls run one
// after another.
func SampleUsage(ctx context.Context, s *Server, r *flotillav1.SampleUsageRequest) *flotillav1.UsageSample {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	open := func(id raft.GroupID) (*statestore.View, error) {
		g := s.group(id)
		if g == nil || !g.machine.Born() || s.ctx.Err() != nil {
			return nil, errNoReplica
		}
		return g.replica.ScanView()
	}
	random := rand.New(rand.NewPCG(rand.Uint64(), rand.Uint64()))
	done := make(chan *flotillav1.UsageSample, 1)
	s.samples.run(func() { // Close waits for this, so that no view is open when the store closes.
		done <- sampling.Sample(ctx, sampling.Options{Open: open, Pacer: s.options.Pacer, Cost: sampling.CostDefault, Random: random}, r)
	})
	return <-done
}
