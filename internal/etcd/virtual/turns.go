package virtual

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/raft"
)

// Turns limits how many virtual etcds have calls in progress at a node. Without a limit, thousands of goroutines become runnable at
// once, pings wait behind them, and the other nodes elect new leaders.
//
// Each group has a few turns, so a group without a leader delays no other. Etcds with waiting calls get them round-robin, and none has
// more than half, so a busy or stalled etcd cannot starve the others. The calls of an etcd share its turn, because the leader
// runs them as one batch. Further ones may join while nobody waits.
//
// The admission of the port bounds the memory of the calls that wait here.
type Turns struct {
	each    int
	groupOf func(etcd string) raft.GroupID

	mu     sync.Mutex // guards the queues, with all that they point to
	queues map[raft.GroupID]*queue
}

// Limits of Turns.
const (
	turnCallsMax = 64              // calls that share a turn
	waitMax      = 5 * time.Second // for a turn
)

// Errors of a call that was refused. Their code is Unavailable, because etcd's clients then retry a watch instead of ending it.
var (
	ErrOverloaded = status.Error(codes.Unavailable, "the node or the group of this virtual etcd has too many calls; the call had no effect")
	ErrNoAnswers  = status.Error(codes.Unavailable, "the group of this virtual etcd does not answer; the call had no effect")
)

// NewTurns returns Turns with the given number of turns for each group.
func NewTurns(each int, groupOf func(etcd string) raft.GroupID) *Turns {
	return &Turns{each: each, groupOf: groupOf, queues: make(map[raft.GroupID]*queue)}
}

// queue has the turns of a group.
type queue struct {
	taken       int
	answers     uint64   // counts the calls that the group has answered
	order       []*share // those with waiters; the first gets the next turn
	byName      map[string]*share
	largeWrites admit.Window
}

// share is what one etcd has in a queue: turns, waiters or both.
type share struct {
	queue   *queue
	name    string
	taken   int
	latest  *turn // may have ended
	waiters []*waiter
}

type waiter struct {
	answers  uint64        // the queue's count when the call arrived
	turn     *turn         // nil until it is admitted
	admitted chan struct{} // is closed then
}

// turn lasts until its calls have ended.
type turn struct {
	share *share
	calls int // in progress
	room  int // how many further calls may join it
}

// take waits for a turn, which the call must end once. If all is nil, there is no limit.
func (all *Turns) take(ctx context.Context, etcd string) (*turn, error) {
	if all == nil {
		return nil, nil
	}
	w := &waiter{admitted: make(chan struct{})}
	s, waits := all.enter(all.groupOf(etcd), etcd, w)
	if !waits {
		return w.turn, nil
	}
	late := time.NewTimer(waitMax)
	defer late.Stop()
	select {
	case <-w.admitted:
		return w.turn, nil
	case <-late.C:
	case <-ctx.Done():
	}
	t, err := all.leave(s, w)
	if ctx.Err() != nil {
		all.end(t, false)
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	return t, err
}

// queueOf returns the queue of a group. The lock must be held.
func (all *Turns) queueOf(group raft.GroupID) *queue {
	q := all.queues[group]
	if q == nil {
		q = &queue{byName: make(map[string]*share)}
		all.queues[group] = q
	}
	return q
}

// window returns the window for large writes to the group of an etcd.
func (all *Turns) window(etcd string) *admit.Window {
	group := all.groupOf(etcd)
	all.mu.Lock()
	defer all.mu.Unlock()
	return &all.queueOf(group).largeWrites
}

// enter gives a call a turn, or a place in the queue.
func (all *Turns) enter(group raft.GroupID, etcd string, w *waiter) (s *share, waits bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	q := all.queueOf(group)
	if s = q.byName[etcd]; s == nil {
		s = &share{queue: q, name: etcd}
	}
	if t := s.latest; t != nil && t.calls > 0 && t.room > 0 && len(q.order) == 0 {
		// Waiting would only make the leader's batches smaller.
		w.turn, t.calls, t.room = t, t.calls+1, t.room-1
		return s, false
	}
	if len(s.waiters) == 0 {
		q.byName[etcd], q.order = s, append(q.order, s)
	}
	w.answers, s.waiters = q.answers, append(s.waiters, w)
	all.admit(q)
	return s, w.turn == nil
}

// leave takes a call out of the queue, and says why it got no turn. If it was admitted meanwhile, leave returns its turn.
func (all *Turns) leave(s *share, w *waiter) (*turn, error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if w.turn != nil {
		return w.turn, nil
	}
	if s.waiters = without(s.waiters, w); len(s.waiters) == 0 {
		s.queue.order = without(s.queue.order, s)
	}
	s.forgetIfEmpty()
	if s.queue.answers == w.answers {
		return nil, ErrNoAnswers
	}
	return nil, ErrOverloaded
}

// end ends a call, and after the last one its turn. t may be nil.
func (all *Turns) end(t *turn, answered bool) {
	if t == nil {
		return
	}
	all.mu.Lock()
	defer all.mu.Unlock()
	s, q := t.share, t.share.queue
	if answered {
		q.answers++
	}
	if t.calls--; t.calls == 0 {
		s.taken, q.taken = s.taken-1, q.taken-1
		s.forgetIfEmpty()
		all.admit(q)
	}
}

// admit gives the free turns to those that wait.
func (all *Turns) admit(q *queue) {
	for q.taken < all.each {
		i := slices.IndexFunc(q.order, func(s *share) bool { return 2*s.taken < all.each })
		if i < 0 {
			return
		}
		s := q.order[i]
		t := &turn{share: s, calls: min(len(s.waiters), turnCallsMax)}
		s.latest, t.room = t, turnCallsMax-t.calls
		for _, w := range s.waiters[:t.calls] {
			w.turn = t
			close(w.admitted)
		}
		s.taken, q.taken = s.taken+1, q.taken+1
		s.waiters, q.order = slices.Delete(s.waiters, 0, t.calls), slices.Delete(q.order, i, i+1)
		if len(s.waiters) > 0 {
			q.order = append(q.order, s)
		}
	}
}

func (s *share) forgetIfEmpty() {
	if s.taken == 0 && len(s.waiters) == 0 {
		delete(s.queue.byName, s.name)
	}
}

func without[T comparable](list []T, x T) []T {
	i := slices.Index(list, x)
	return slices.Delete(list, i, i+1)
}
