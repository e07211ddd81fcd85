package multiraft

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/flotilla-kv/flotilla/raft"
)

// Reasons why a replica with ReplicaSpec.Isolated is suspended.
var (
	// ErrSuspend is for StateMachine.Apply to wrap. The replica then applies nothing until it is started again.
	ErrSuspend = errors.New("the replica has halted")
	// ErrHanging means that a call of StateMachine.Apply has not returned for Timing.StuckAfter.
	ErrHanging = errors.New("a command has not returned from the state machine")
)

// relieveAfter is for how many checks of progress a call of Apply may occupy an applier of the pool.
const relieveAfter = 2

// suspension is the condition of a replica whose state is whole, but whose state machine cannot continue. To its group
// the replica looks halted, so another one leads. It takes no repair, which would not help.
type suspension struct {
	// reason is nil unless the replica is suspended.
	reason atomic.Pointer[error]

	mu sync.Mutex // guards all below
	// calling is true during a call of Apply.
	calling bool
	// relieved is true if the applier of the present batch has left the pool.
	relieved bool
	// checks counts the checks of progress since then, within one call.
	checks int
}

func (s *suspension) err() error {
	if reason := s.reason.Load(); reason != nil {
		return *reason
	}
	return nil
}

// Suspended returns why this node's replica of a group is suspended, or nil. It is cheap.
func (h *Host) Suspended(group raft.GroupID) error {
	if r, ok := h.find(group); ok {
		return r.suspension.err()
	}
	return nil
}

// setCalling brackets a call of Apply.
func (s *suspension) setCalling(calling bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.calling = calling
	s.checks = 0
}

// relieve takes the applier with this pulse out of the pool if it is in a call of Apply, and reports whether it was.
func (r *replica) relieve(p *pulse) bool {
	s := &r.suspension
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.calling || s.relieved || p.at.Load() != r {
		return false
	}
	s.relieved = true
	p.idle()
	r.worker.h.appliers.wait.Add(1) // This is for the successor. The relieved applier still counts, so Close waits.
	return true
}

// endRelief is called after each batch. It reports whether the applier has left the pool, and otherwise ends its turn.
func (r *replica) endRelief(p *pulse) (relieved bool) {
	s := &r.suspension
	s.mu.Lock()
	relieved = s.relieved
	s.relieved = false
	s.mu.Unlock()
	if !relieved {
		p.idle()
	} else if s.reason.CompareAndSwap(&ErrHanging, nil) {
		r.worker.h.Damaged(r.key)
	}
	return relieved
}

// checkRelieved suspends the replica after limit checks. It returns true if the batch has ended.
func (r *replica) checkRelieved(limit int) (ended bool) {
	s := &r.suspension
	s.mu.Lock()
	s.checks++
	ended = !s.relieved
	hangs := !ended && s.checks >= limit && s.reason.CompareAndSwap(nil, &ErrHanging)
	s.mu.Unlock()
	if hangs {
		r.worker.h.Damaged(r.key)
	}
	return ended
}

// relieveAppliers replaces each applier that a state machine keeps busy, so that other groups go on. A replica has one
// applier at a time, which limits the goroutines.
func (g *progress) relieveAppliers(limit int) {
	g.relieved = slices.DeleteFunc(g.relieved, func(r *replica) bool { return r.checkRelieved(limit - relieveAfter) })
	a := g.h.appliers
	for i, part := range g.parts[len(g.parts)-len(a.pulses):] { // The appliers are the last parts.
		r := part.at()
		if r == nil || part.still < relieveAfter || !r.relieve(&a.pulses[i]) {
			continue
		}
		g.h.startPart(part.name, func() { a.loop(&a.pulses[i]) })
		if !slices.Contains(g.relieved, r) {
			g.relieved = append(g.relieved, r)
		}
	}
}
