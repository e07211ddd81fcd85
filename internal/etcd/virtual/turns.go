package virtual

import (
	"context"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/raft"
)

// Scheduler limits how many virtual etcds have calls in progress at a node. Without a limit, thousands of goroutines become
// runnable at once, pings wait behind them, and the other nodes elect new leaders.
//
// A call needs a turn to run. Each group has a few turns of its own, so a group without a leader delays no other group.
// Turns go round-robin to the etcds with waiting calls. No etcd holds more than half of them, so a busy or stalled etcd
// cannot starve the others. Several calls of one etcd share a turn, because the leader runs them as one batch. New
// calls may join a running turn if no call is waiting.
//
// The etcd port's admission control bounds the memory of the calls that wait here.
type Scheduler struct {
	turnsPerGroup int
	groupOf       func(etcd string) raft.GroupID

	// mu guards queues and everything reachable from it.
	mu     sync.Mutex
	queues map[raft.GroupID]*queue
}

// Limits of a Scheduler.
const (
	// turnCallsMax limits the calls that share a turn.
	turnCallsMax = 64
	// waitMax limits how long a call waits for a turn.
	waitMax = 5 * time.Second
)

// Errors of a call that was refused. Their code is Unavailable, because etcd's clients then retry a watch instead of
// ending it.
var (
	ErrOverloaded = status.Error(codes.Unavailable, "the node or the group of this virtual etcd has too many calls; the call had no effect")
	ErrNoAnswers  = status.Error(codes.Unavailable, "the group of this virtual etcd does not answer; the call had no effect")
)

// NewScheduler returns a Scheduler with the given number of turns for each group.
func NewScheduler(turnsPerGroup int, groupOf func(etcd string) raft.GroupID) *Scheduler {
	return &Scheduler{turnsPerGroup: turnsPerGroup, groupOf: groupOf, queues: make(map[raft.GroupID]*queue)}
}

// queue holds the turns of one group, and the calls that wait for them.
type queue struct {
	turnsInUse int
	// responses counts the calls that the group has responded to.
	responses uint64
	// waitingEtcds lists the etcds that have waiters, in the order in which they get turns.
	waitingEtcds []*etcdState
	byName       map[string]*etcdState
	largeWrites  admit.WriteWindow
}

// etcdState is the state of one etcd in a queue. It exists while the etcd has turns or waiters.
type etcdState struct {
	queue      *queue
	name       string
	turnsInUse int
	// latestTurn is the etcd's most recent turn, which may have ended.
	latestTurn *turn
	waiters    []*waiter
}

type waiter struct {
	// responses is the value of queue.responses when the call arrived.
	responses uint64
	// turn is nil until the call is admitted.
	turn *turn
	// admitted is closed when a queued call is admitted.
	admitted chan struct{}
}

// turn allows a batch of calls to run. It lasts until all of them have ended.
type turn struct {
	etcd *etcdState
	// calls counts the calls in progress.
	calls int
	// joinsLeft is how many more calls may join the turn.
	joinsLeft int
}

// take waits for a turn. The caller must pass it to the method end exactly once. A nil *Scheduler imposes no limit.
func (sc *Scheduler) take(ctx context.Context, etcd string) (*turn, error) {
	if sc == nil {
		return nil, nil
	}
	w := &waiter{admitted: make(chan struct{})}
	s, mustWait := sc.enter(sc.groupOf(etcd), etcd, w)
	if !mustWait {
		return w.turn, nil
	}
	timeout := time.NewTimer(waitMax)
	defer timeout.Stop()
	select {
	case <-w.admitted:
		return w.turn, nil
	case <-timeout.C:
	case <-ctx.Done():
	}
	t, err := sc.leave(s, w)
	if ctx.Err() != nil {
		sc.end(t, false)
		return nil, status.FromContextError(ctx.Err()).Err()
	}
	return t, err
}

// queueOf returns the queue of a group. The lock must be held.
func (sc *Scheduler) queueOf(group raft.GroupID) *queue {
	q := sc.queues[group]
	if q == nil {
		q = &queue{byName: make(map[string]*etcdState)}
		sc.queues[group] = q
	}
	return q
}

// window returns the admission window of an etcd's group. It limits the bytes of large writes that are in flight.
func (sc *Scheduler) window(etcd string) *admit.WriteWindow {
	group := sc.groupOf(etcd)
	sc.mu.Lock()
	defer sc.mu.Unlock()
	return &sc.queueOf(group).largeWrites
}

// enter gives a call a turn, or a place in the queue.
func (sc *Scheduler) enter(group raft.GroupID, etcd string, w *waiter) (s *etcdState, mustWait bool) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	q := sc.queueOf(group)
	s = q.byName[etcd]
	if s == nil {
		s = &etcdState{queue: q, name: etcd}
	}
	if t := s.latestTurn; t != nil && t.calls > 0 && t.joinsLeft > 0 && len(q.waitingEtcds) == 0 {
		// Waiting would only make the leader's batches smaller.
		w.turn = t
		t.calls++
		t.joinsLeft--
		return s, false
	}
	if len(s.waiters) == 0 {
		q.byName[etcd] = s
		q.waitingEtcds = append(q.waitingEtcds, s)
	}
	w.responses = q.responses
	s.waiters = append(s.waiters, w)
	sc.admit(q)
	return s, w.turn == nil
}

// leave removes a call from the queue, and returns an error that explains why it got no turn. If the call was admitted
// meanwhile, leave returns its turn instead.
func (sc *Scheduler) leave(s *etcdState, w *waiter) (*turn, error) {
	sc.mu.Lock()
	defer sc.mu.Unlock()
	if w.turn != nil {
		return w.turn, nil
	}
	s.waiters = without(s.waiters, w)
	if len(s.waiters) == 0 {
		s.queue.waitingEtcds = without(s.queue.waitingEtcds, s)
	}
	s.forgetIfEmpty()
	if s.queue.responses == w.responses {
		return nil, ErrNoAnswers
	}
	return nil, ErrOverloaded
}

// end records that a call has ended, and releases the turn if this was its last call. t may be nil.
func (sc *Scheduler) end(t *turn, wasAnswered bool) {
	if t == nil {
		return
	}
	sc.mu.Lock()
	defer sc.mu.Unlock()
	s, q := t.etcd, t.etcd.queue
	if wasAnswered {
		q.responses++
	}
	t.calls--
	if t.calls == 0 {
		s.turnsInUse--
		q.turnsInUse--
		s.forgetIfEmpty()
		sc.admit(q)
	}
}

// admit assigns the free turns to waiting calls.
func (sc *Scheduler) admit(q *queue) {
	for q.turnsInUse < sc.turnsPerGroup {
		i := slices.IndexFunc(q.waitingEtcds, func(s *etcdState) bool { return 2*s.turnsInUse < sc.turnsPerGroup })
		if i < 0 {
			return
		}
		s := q.waitingEtcds[i]
		t := &turn{etcd: s, calls: min(len(s.waiters), turnCallsMax)}
		s.latestTurn = t
		t.joinsLeft = turnCallsMax - t.calls
		for _, w := range s.waiters[:t.calls] {
			w.turn = t
			close(w.admitted)
		}
		s.turnsInUse++
		q.turnsInUse++
		s.waiters = slices.Delete(s.waiters, 0, t.calls)
		q.waitingEtcds = slices.Delete(q.waitingEtcds, i, i+1)
		if len(s.waiters) > 0 {
			q.waitingEtcds = append(q.waitingEtcds, s)
		}
	}
}

func (s *etcdState) forgetIfEmpty() {
	if s.turnsInUse == 0 && len(s.waiters) == 0 {
		delete(s.queue.byName, s.name)
	}
}

func without[T comparable](list []T, x T) []T {
	i := slices.Index(list, x)
	return slices.Delete(list, i, i+1)
}
