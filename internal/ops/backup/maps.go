package backup

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// mapTimeout is how long the nodes may take to return the shard map.
const mapTimeout = 30 * time.Second

// sharedMaps is a Cluster for thousands of groups that need a new map at the same time, because a node has failed. They share one
// request.
type sharedMaps struct {
	Cluster
	ctx  context.Context // of all who ask
	turn chan struct{}   // has room for one: whoever asks the cluster

	mu   sync.Mutex // guards next
	next *mapAnswer // of the request that is about to begin; nil if no caller has asked since the last one
}

// mapAnswer is the answer to all who have asked before the request began.
type mapAnswer struct {
	done chan struct{} // closed when the others are set
	m    *shardmap.Map
	err  error
}

// shareMaps returns a cluster that can be asked until ctx ends.
func shareMaps(ctx context.Context, c Cluster) Cluster {
	return &sharedMaps{Cluster: c, ctx: ctx, turn: make(chan struct{}, 1)}
}

// Map implements Cluster.
func (s *sharedMaps) Map(ctx context.Context) (*shardmap.Map, error) {
	s.mu.Lock()
	answer, first := s.next, s.next == nil
	if first {
		answer = &mapAnswer{done: make(chan struct{})}
		s.next = answer
	}
	s.mu.Unlock()
	if first {
		s.ask(answer)
	}
	select {
	case <-answer.done:
		return answer.m, answer.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// ask asks the cluster for everybody who has come until its turn. Others must not lack the answer because this caller gives up.
func (s *sharedMaps) ask(answer *mapAnswer) {
	ctx, cancel := context.WithTimeout(s.ctx, mapTimeout)
	defer cancel()
	s.turn <- struct{}{}
	defer func() { <-s.turn }()
	s.mu.Lock()
	s.next = nil
	s.mu.Unlock()
	answer.m, answer.err = s.Cluster.Map(ctx)
	close(answer.done)
}
