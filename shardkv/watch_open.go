package shardkv

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/shardkv/internal/watches"
)

const (
	// watchLeaderCheckInterval is how late a watch may notice that the node no longer leads its group.
	watchLeaderCheckInterval = 100 * time.Millisecond
	// leaderChecksPerRightsCheck is the interval at which the rights of idle watches are checked, in leader checks.
	leaderChecksPerRightsCheck = 2
)

// openWatches holds the watch streams of a node.
type openWatches struct {
	streamCount atomic.Int64

	mu      sync.Mutex // mu guards the fields below.
	byGroup map[*group]*groupWatches
	closed  bool
	running sync.WaitGroup
}

// groupWatches holds the watches of one replica, with the goroutine that wakes them.
type groupWatches struct {
	all   map[*watch]struct{}
	waker *watches.Waker
	// empty is closed when the last watch has ended.
	empty chan struct{}
}

// add adds a watch, or returns the refusal.
func (s *openWatches) add(w *watch) *flotillav1.WatchResponse {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return watchRefusal(stopping())
	}
	if err := w.admission.owner.Reserve(watchBytes + w.Bytes()); err != nil {
		return watchRefusal(busy("%v", err))
	}
	watches := s.forGroup(w.group)
	watches.all[w] = struct{}{}
	watches.waker.Add(w.Watch, w.wake)
	s.streamCount.Add(1)
	s.running.Add(1)
	return nil
}

// forGroup returns the watches of a group, and starts their goroutine for the first watch. The lock must be held.
func (s *openWatches) forGroup(g *group) *groupWatches {
	if s.byGroup == nil {
		s.byGroup = make(map[*group]*groupWatches)
	}
	entry := s.byGroup[g]
	if entry == nil {
		entry = &groupWatches{all: make(map[*watch]struct{}), waker: watches.NewWaker(&g.machine.state.History), empty: make(chan struct{})}
		s.byGroup[g] = entry
		s.running.Go(func() { entry.wakeOnCommits(&g.machine.watchers) })
	}
	return entry
}

func (gw *groupWatches) wakeOnCommits(commits *subscribers) {
	committed := make(chan struct{}, 1)
	commits.add(committed)
	defer commits.remove(committed)
	for {
		if gw.waker.Wake() {
			wakeup.Send(committed)
		}
		select {
		case <-committed:
		case <-gw.empty:
			return
		}
	}
}

func (s *openWatches) remove(w *watch) {
	defer s.running.Done()
	w.admission.owner.Release(watchBytes + w.Bytes())
	s.mu.Lock()
	defer s.mu.Unlock()
	entry := s.byGroup[w.group]
	entry.waker.Remove(w.Watch, w.wake)
	delete(entry.all, w)
	s.streamCount.Add(-1)
	if len(entry.all) == 0 {
		close(entry.empty)
		delete(s.byGroup, w.group)
	}
}

func (s *openWatches) count() int { return int(s.streamCount.Load()) }

// close refuses new watches, and waits until the others have ended.
func (s *openWatches) close() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.running.Wait()
}

// supervise wakes the watches that have to end, until ctx ends.
func (s *openWatches) supervise(ctx context.Context) {
	ticker := tick.New(watchLeaderCheckInterval)
	defer ticker.Stop()
	for n := 1; ctx.Err() == nil; n++ {
		select {
		case <-ctx.Done():
		case <-ticker.C:
			ticker.ScheduleNext()
			s.wakeWatchesThatMustEnd(n%leaderChecksPerRightsCheck == 0)
		}
	}
}

func (s *openWatches) wakeWatchesThatMustEnd(checkRights bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for g, entry := range s.byGroup {
		mustEndAll := g.mustEndWatches()
		if !mustEndAll && !checkRights {
			continue
		}
		for w := range entry.all {
			if mustEndAll {
				wakeup.Send(w.wake)
			} else if w.hasLostRight() {
				w.heartbeatDue.Store(true) // The refusal replaces the next message.
				wakeup.Send(w.wake)
			}
		}
	}
}
