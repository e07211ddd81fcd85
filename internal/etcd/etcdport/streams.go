package etcdport

import (
	"context"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/flow/admit/admitrpc"
)

const (
	// streamBytes is the heap and stack memory of an idle stream.
	streamBytes = 20 << 10
	// A vital stream renews leases or waits for a lock. Vital streams that get no reservation may use 1/spareShare of
	// the node's memory in total. Each connection may have sparesMax of them.
	spareShare = 32
	sparesMax  = 64
)

// reserveStream reserves the memory of a stream until release is called.
func reserveStream(ctx context.Context) (release func(), err error) {
	owner := admit.OwnerOf(ctx)
	if err := owner.Reserve(streamBytes); err != nil {
		return nil, admitrpc.Refusal(err)
	}
	return func() { owner.Release(streamBytes) }, nil
}

// reserveVitalStream is like reserveStream, but falls back on a spare budget. It is for streams that renew leases or
// wait for locks, which must still work when watches have reserved all memory.
func (s *Server) reserveVitalStream(ctx context.Context) (release func(), err error) {
	owner := admit.OwnerOf(ctx)
	release, err = reserveStream(ctx)
	if err == nil || !s.spares.take(owner, s.options.Gate.Share(spareShare)/streamBytes) {
		return release, err
	}
	return func() { s.spares.put(owner) }, nil
}

// spares counts the vital streams that have no reservation.
type spares struct {
	mu      sync.Mutex
	total   int
	byOwner map[*admit.Owner]int
}

func (s *spares) take(owner *admit.Owner, limit int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.total >= limit || s.byOwner[owner] >= sparesMax {
		return false
	}
	if s.byOwner == nil {
		s.byOwner = make(map[*admit.Owner]int)
	}
	s.total++
	s.byOwner[owner]++
	return true
}

func (s *spares) put(owner *admit.Owner) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.total--
	s.byOwner[owner]--
	if s.byOwner[owner] == 0 {
		delete(s.byOwner, owner)
	}
}
