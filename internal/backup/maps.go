package backup

import (
	"context"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// mapTimeout is how long the nodes may take to return the shard map.
const mapTimeout = 30 * time.Second

// sharedMaps is a Cluster that coalesces concurrent calls of Map. When a node fails, the copiers of thousands of groups
// need a new map at the same time.
type sharedMaps struct {
	Cluster
	// ctx is the context of the shared requests.
	ctx context.Context
	// semaphore allows one request at a time.
	semaphore chan struct{}

	// mu guards next.
	mu sync.Mutex
	// next is the response to the request that is waiting to start, or nil if no caller is waiting.
	next *mapResponse
}

// mapResponse is shared by all callers that arrived before its request started.
type mapResponse struct {
	// done is closed when m and err are set.
	done chan struct{}
	m    *shardmap.Map
	err  error
}

// ShareMaps wraps c in a sharedMaps, which can be used until ctx ends.
func ShareMaps(ctx context.Context, c Cluster) Cluster {
	return &sharedMaps{Cluster: c, ctx: ctx, semaphore: make(chan struct{}, 1)}
}

// Map implements Cluster.
func (s *sharedMaps) Map(ctx context.Context) (*shardmap.Map, error) {
	s.mu.Lock()
	answer := s.next
	isFirst := s.next == nil
	if isFirst {
		answer = &mapResponse{done: make(chan struct{})}
		s.next = answer
	}
	s.mu.Unlock()
	if isFirst {
		s.fetch(answer)
	}
	select {
	case <-answer.done:
		return answer.m, answer.err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// fetch waits for the running request to end, and then fetches the map for all callers that have arrived. It uses
// s.ctx, so that one caller's cancellation does not affect the others.
func (s *sharedMaps) fetch(answer *mapResponse) {
	ctx, cancel := context.WithTimeout(s.ctx, mapTimeout)
	defer cancel()
	s.semaphore <- struct{}{}
	defer func() { <-s.semaphore }()
	s.mu.Lock()
	s.next = nil
	s.mu.Unlock()
	answer.m, answer.err = s.Cluster.Map(ctx)
	close(answer.done)
}
