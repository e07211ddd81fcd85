package partition

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/internal/partitions/plan"
)

// quietMax is longer than the cluster ever takes to confirm an idle mirror.
const quietMax = 4 * time.Second

// successorWatch detects dead workers. The workers in a set's table form a ring, and each watches the lease (a lock with a
// TTL) of the next, its successor. When that ends, it removes the successor. One goroutine calls the methods.
//
// An outage of the cluster ends the leases of all workers. So after a worker has lost contact itself, it waits for a TTL
// before it calls its successor dead. The successor has a new lease by then, and no partition has to move.
type successorWatch struct {
	client    *client.Client
	directory *Directory
	ttl       time.Duration
	// lostContactAt is the last time at which the worker is known to have had no contact, or nil.
	lostContactAt atomic.Pointer[time.Time]
	// dead is the last lease whose end a watch has seen. news gets a value when it is set.
	dead atomic.Uint64
	news chan struct{}

	// watched is the lease that is watched, or 0.
	watched    uint64
	stop       context.CancelFunc
	goroutines sync.WaitGroup
}

// watch makes sure that the lease of the given worker is watched, and no other.
func (s *successorWatch) watch(ctx context.Context, successor plan.Entry) {
	if successor.Lease == s.watched {
		return
	}
	if s.watched != 0 {
		s.stop()
	}
	if s.watched = successor.Lease; s.watched == 0 {
		return
	}
	ctx, s.stop = context.WithCancel(ctx)
	s.goroutines.Go(func() { s.watchContact(ctx) })
	s.goroutines.Go(func() {
		if s.awaitDeath(ctx, successor.Name) && s.awaitGrace(ctx) {
			s.dead.Store(successor.Lease)
			wakeup.Send(s.news)
		}
	})
}

// deadLease returns a lease that has ended, or 0.
func (s *successorWatch) deadLease() uint64 { return s.dead.Load() }

// close waits for the watch, whose context must have ended.
func (s *successorWatch) close() { s.goroutines.Wait() }

// awaitDeath returns true when nobody holds the lease with a worker's name, and false when ctx ends. It goes on if the
// name passes to a restarted worker, because that one takes over the entry.
func (s *successorWatch) awaitDeath(ctx context.Context, name string) bool {
	for failures := 0; ; failures++ {
		for holder, err := range s.client.WatchHolder(ctx, s.directory.set.LeaseName(name)) {
			if err == nil && holder.Token == 0 {
				return true
			}
		}
		if !pause(ctx, failures, requestPauseMax) {
			return false
		}
	}
}

// awaitGrace returns true when the worker has had contact for a TTL, and false when ctx ends.
func (s *successorWatch) awaitGrace(ctx context.Context) bool {
	for ctx.Err() == nil {
		lostAt := s.lostContactAt.Load()
		if lostAt == nil || time.Since(*lostAt) >= s.ttl {
			return true
		}
		select {
		case <-at(lostAt.Add(s.ttl)):
		case <-ctx.Done():
		}
	}
	return false
}

// watchContact notices an outage of half a TTL, which the worker's own lease may outlast. It sends no request.
func (s *successorWatch) watchContact(ctx context.Context) {
	interval := s.ttl / 8
	for ticks := time.Tick(interval); ctx.Err() == nil; {
		if s.directory.feed.age() >= max(s.ttl/2-interval, quietMax) {
			s.noteLostContact()
		}
		select {
		case <-ticks:
		case <-ctx.Done():
		}
	}
}

func (s *successorWatch) noteLostContact() { s.lostContactAt.Store(new(time.Now())) }
