package virtual

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/raft"
)

// Turns limits how many virtual etcds have calls in progress at a node. Without a limit, thousands of goroutines become runnable at
// once, pings wait behind them, and the other nodes elect new leaders.
//
// Each group has a few turns, so a group without a leader delays no other. A call takes a free turn, or else it waits. Etcds with
// waiting calls get the turns round-robin, so a busy one cannot starve the others. The waiting calls of an etcd share its turn, because
// the leader runs them as one batch.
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

	// Calls that wait, by the size of their requests. Further ones are refused at once.
	etcdBytesMax  = 64 << 20
	groupBytesMax = 256 << 20
	callBytes     = 8 << 10 // what a call takes besides its request
)

// ErrOverloaded refuses a call that has got no turn. etcd's clients give up a watch after any other code.
var ErrOverloaded = status.Error(codes.Unavailable, "too many calls wait for the group of this virtual etcd: it is overloaded or has no leader; the call had no effect")

// NewTurns returns turns, of which each group has a number.
func NewTurns(each int, groupOf func(etcd string) raft.GroupID) *Turns {
	return &Turns{each: each, groupOf: groupOf, queues: make(map[raft.GroupID]*queue)}
}

// queue has the calls that wait for the turns of a group. There are none unless all turns are taken.
type queue struct {
	taken  int
	bytes  int
	order  []*backlog // the first gets the next turn
	byName map[string]*backlog
}

// backlog has the waiting calls of one etcd, at least one.
type backlog struct {
	name    string
	waiters []*waiter
	bytes   int
}

type waiter struct {
	bytes    int
	turn     *turn         // nil until it is admitted
	admitted chan struct{} // is closed then
}

// turn lasts until its calls have ended.
type turn struct {
	turns *Turns
	queue *queue
	calls int
}

// take waits for a turn. The call must end it once. Turns may be nil, and then has no limit.
func (all *Turns) take(ctx context.Context, etcd string, requestBytes int) (*turn, error) {
	if all == nil {
		return nil, nil
	}
	w := &waiter{bytes: callBytes + requestBytes}
	q, waits := all.enter(all.groupOf(etcd), etcd, w)
	switch {
	case q == nil:
		return nil, ErrOverloaded
	case !waits:
		return w.turn, nil
	}
	late := time.NewTimer(waitMax)
	defer late.Stop()
	err := ErrOverloaded
	select {
	case <-w.admitted:
		return w.turn, nil
	case <-late.C:
	case <-ctx.Done():
		err = status.FromContextError(ctx.Err()).Err()
	}
	all.leave(q, etcd, w).end()
	return nil, err
}

// enter gives a call a free turn, or a place in the queue. q is nil if there is neither.
func (all *Turns) enter(group raft.GroupID, etcd string, w *waiter) (q *queue, waits bool) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if q = all.queues[group]; q == nil {
		q = &queue{byName: make(map[string]*backlog)}
		all.queues[group] = q
	}
	if q.taken < all.each {
		q.taken++
		w.turn = &turn{all, q, 1}
		return q, false
	}
	b := q.byName[etcd]
	switch {
	case q.bytes+w.bytes > groupBytesMax, b != nil && b.bytes+w.bytes > etcdBytesMax:
		return nil, false
	case b == nil:
		b = &backlog{name: etcd}
		q.byName[etcd], q.order = b, append(q.order, b)
	}
	w.admitted = make(chan struct{})
	b.waiters, b.bytes, q.bytes = append(b.waiters, w), b.bytes+w.bytes, q.bytes+w.bytes
	return q, true
}

// leave takes a call out of the queue. If it was admitted meanwhile, leave returns its turn.
func (all *Turns) leave(q *queue, etcd string, w *waiter) *turn {
	all.mu.Lock()
	defer all.mu.Unlock()
	if w.turn != nil {
		return w.turn
	}
	b := q.byName[etcd]
	b.waiters, b.bytes, q.bytes = without(b.waiters, w), b.bytes-w.bytes, q.bytes-w.bytes
	if len(b.waiters) == 0 {
		q.order = without(q.order, b)
		delete(q.byName, etcd)
	}
	return nil
}

func without[T comparable](list []T, x T) []T {
	i := slices.Index(list, x)
	return slices.Delete(list, i, i+1)
}

// end ends a call. After the last one, the turn goes to the next etcd. It may be nil.
func (t *turn) end() {
	if t == nil {
		return
	}
	t.turns.mu.Lock()
	defer t.turns.mu.Unlock()
	q := t.queue
	if t.calls--; t.calls > 0 {
		return
	}
	if len(q.order) == 0 {
		q.taken--
		return
	}
	b := q.order[0]
	t.calls = min(len(b.waiters), turnCallsMax)
	for _, w := range b.waiters[:t.calls] {
		w.turn, b.bytes, q.bytes = t, b.bytes-w.bytes, q.bytes-w.bytes
		close(w.admitted)
	}
	q.order, b.waiters = q.order[1:], b.waiters[t.calls:]
	if len(b.waiters) > 0 {
		q.order = append(q.order, b)
	} else {
		delete(q.byName, b.name)
	}
}
