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
	// ErrSuspend can be wrapped in the error from StateMachine.Apply. The replica then applies nothing until it is
	// restarted.
	ErrSuspend = errors.New("the replica has halted")
	// ErrHanging means that a call of StateMachine.Apply has not returned for Timing.StuckAfter.
	ErrHanging = errors.New("a command has not returned from the state machine")
)

// detachAfter is the number of watchdog checks for which a call to Apply may occupy an applier. After that, the applier
// is detached from the pool and replaced.
const detachAfter = 2

// suspension tracks a replica whose data is intact but whose state machine cannot continue. The replica reports itself as
// halted, so that another one leads. It refuses repairs, which would not help. An applier is a goroutine of the pool that
// applies entries. If one blocks in Apply, the watchdog first replaces (detaches) it. If the call still does not return, the
// watchdog suspends the replica until the batch ends.
type suspension struct {
	// reason is nil unless the replica is suspended.
	reason atomic.Pointer[error]

	// mu guards the fields below.
	mu sync.Mutex
	// inApply is true during a call to StateMachine.Apply.
	inApply bool
	// detached is true if the applier of the current batch has been detached from the pool.
	detached bool
	// checks counts the watchdog checks that a detached applier has spent in the current call to Apply.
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

// setInApply is called before and after each call to Apply.
func (s *suspension) setInApply(inApply bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.inApply = inApply
	s.checks = 0
}

// detachApplier detaches the applier with the given activity from the pool, if it is inside a call to Apply of this
// replica. It reports whether it did so. The argument running counts the goroutines of the pool.
func (s *suspension) detachApplier(applier *activity, running *sync.WaitGroup) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	current := applier.replica.Load()
	appliesThisReplica := current != nil && &current.suspension == s
	if !s.inApply || s.detached || !appliesThisReplica {
		return false
	}
	s.detached = true
	applier.markIdle()
	// Count the applier that will replace this one. The detached applier stays counted too, so that Close waits for it.
	running.Add(1)
	return true
}

// releaseApplier is called after each batch, and reports whether the applier was detached. If it was, and the replica
// was suspended with ErrHanging, the suspension ends, and isResumed is true. If the applier was not detached, this
// method marks it as idle.
func (s *suspension) releaseApplier(applier *activity) (detached, isResumed bool) {
	s.mu.Lock()
	detached = s.detached
	s.detached = false
	s.mu.Unlock()
	if !detached {
		applier.markIdle()
		return false, false
	}
	return true, s.reason.CompareAndSwap(&ErrHanging, nil)
}

// checkDetached suspends the replica if its detached applier has been in one call for checksMax watchdog checks. It
// reports whether the batch has ended, and whether this call has suspended the replica.
func (s *suspension) checkDetached(checksMax int) (ended, isHanging bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.checks++
	ended = !s.detached
	isHanging = !ended && s.checks >= checksMax && s.reason.CompareAndSwap(nil, &ErrHanging)
	return ended, isHanging
}

// replaceSlowAppliers replaces each applier that is blocked in a state machine, so that other groups can proceed. The
// number of goroutines stays bounded, because a replica has only one applier at a time.
func (wd *watchdog) replaceSlowAppliers(checksMax int) {
	wd.detached = slices.DeleteFunc(wd.detached, func(r *replica) bool {
		ended, isHanging := r.suspension.checkDetached(checksMax - detachAfter)
		if isHanging {
			wd.h.Damaged(r.key)
		}
		return ended
	})
	a := wd.h.appliers
	for i, part := range wd.parts[len(wd.parts)-len(a.activities):] { // The appliers are the last parts.
		r := part.replica()
		if r == nil || part.stalledChecks < detachAfter || !r.suspension.detachApplier(&a.activities[i], &a.running) {
			continue
		}
		wd.h.startPart(part.name, func() { a.loop(&a.activities[i]) })
		if !slices.Contains(wd.detached, r) {
			wd.detached = append(wd.detached, r)
		}
	}
}
