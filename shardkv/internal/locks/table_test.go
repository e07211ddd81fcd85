package locks

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

type (
	holder = Holder[int, int]
	waiter = Waiter[int, int]
)

// simulation adds and removes random requests, and checks after each step which of them the table admits.
type simulation struct {
	*testing.T
	Table[int, int]
	rand *rand.Rand
	// granted holds the requests that are admitted and have not finished.
	granted       []*waiter
	admittedCount int
}

// TestNoRequestStarves checks that no two transactions hold the same key, that the locks of a key are granted in the
// order of arrival, and that every request is eventually admitted.
func TestNoRequestStarves(t *testing.T) {
	for seed := range uint64(200) {
		r := &simulation{T: t, Table: NewTable[int, int](), rand: rand.New(rand.NewPCG(seed, 1))}
		arrivedCount := 0
		for range 400 {
			if r.rand.IntN(2) == 0 {
				arrivedCount++
				r.arrive()
			} else {
				r.oneStep()
			}
			r.check(seed)
		}
		for steps := 0; len(r.granted) > 0 && steps <= 100*arrivedCount; steps++ {
			r.oneStep()
			r.check(seed)
		}
		if requests, bytes := r.Size(); !r.IsIdle() || r.admittedCount != arrivedCount || len(r.keys)+len(r.spanWaiters)+bytes > 0 {
			t.Fatalf("seed %d: %d of %d were admitted, %d still wait, %d keys and %d holders are left; want all admitted and an empty table", seed, r.admittedCount, arrivedCount, requests, len(r.keys), len(r.holders))
		}
	}
}

// arrive adds a new request.
func (r *simulation) arrive() {
	w := &waiter{Bytes: 1, Mode: Mode(r.rand.IntN(5))}
	for range 1 + r.rand.IntN(3) {
		w.Keys = append(w.Keys, Key{Name: fmt.Sprint(r.rand.IntN(4))})
	}
	w.Keys = SortUnique(w.Keys)
	switch {
	case w.Mode == Lock:
		w.LockHolder = &holder{Keys: w.Keys, IsFence: r.rand.IntN(8) == 0}
	case w.Mode == Barrier && r.rand.IntN(2) == 0:
		// This is the barrier of a hand-off, which covers all keys.
		w.Keys = nil
		w.Spans = []Span{{}}
	case w.Mode == Read && len(r.holders) > 0 && r.rand.IntN(2) == 0:
		w.Keys = nil
		w.AwaitedHolder = r.holders[r.rand.IntN(len(r.holders))]
	}
	if outcome, _ := r.Enter(w, true /* mayWait */); outcome == Admitted {
		r.checkAdmitted(w)
	}
}

// usesKey reports whether a request uses the key, by name or through a span.
func usesKey(w *waiter, k Key) bool { return len(w.Spans) > 0 || slices.Contains(w.Keys, k) }

// checkAdmitted records that the table has admitted requests, and checks that it was allowed to.
func (r *simulation) checkAdmitted(admittedNow ...*waiter) {
	for i, w := range admittedNow {
		r.admittedCount++
		r.granted = append(r.granted, w)
		for _, h := range r.holders {
			heldByThisOrLater := slices.ContainsFunc(admittedNow[i:], func(other *waiter) bool { return other.LockHolder == h })
			waitsForCommit := w.Mode == Read || w.Mode == Barrier
			mustWait := !h.isReleasing || waitsForCommit
			if h.IsFence {
				mustWait = w.Mode == Write && w.arrivalNumber > h.addedAt
			}
			if !heldByThisOrLater && mustWait && (h == w.AwaitedHolder || slices.ContainsFunc(h.Keys, func(k Key) bool { return usesKey(w, k) })) {
				r.Fatalf("%v was admitted although a holder has %v", w.Keys, h.Keys)
			}
		}
		for other := range r.queued {
			if w.Mode == Lock && other.arrivalNumber < w.arrivalNumber && !other.isFenced() && slices.ContainsFunc(w.Keys, func(k Key) bool { return usesKey(other, k) }) {
				r.Fatalf("the lock of %v overtakes an earlier request for %v", w.Keys, other.Keys)
			}
		}
	}
}

// oneStep advances a random admitted request by one step.
func (r *simulation) oneStep() {
	if len(r.granted) == 0 {
		return
	}
	i := r.rand.IntN(len(r.granted))
	w := r.granted[i]
	switch {
	case w.Mode == Lock && !w.LockHolder.Committed && r.rand.IntN(4) == 0:
		// The state machine found a key locked after all, so the request retries.
		r.granted = slices.Delete(r.granted, i, i+1)
		r.admittedCount--
		arrival := w.arrivalNumber
		r.checkAdmitted(r.Retry(w)...)
		if w.arrivalNumber != arrival {
			r.Fatal("a request loses its position because a key was locked")
		}
		return
	case w.Mode == Lock && !w.LockHolder.Committed:
		w.LockHolder.Committed = true
		return
	case w.Mode == Lock && !w.LockHolder.IsFence && !w.LockHolder.isReleasing:
		r.checkAdmitted(r.SetReleasing(w.LockHolder, true /* isProposed */)...)
		return
	}
	r.granted = slices.Delete(r.granted, i, i+1)
	if w.Mode == Lock {
		r.checkAdmitted(r.Release(w.LockHolder)...)
	}
	r.checkAdmitted(r.Leave(w)...)
}

// check verifies that each waiting request is blocked by something that still exists.
func (r *simulation) check(seed uint64) {
	for w := range r.queued {
		if w.Mode == Barrier && w.state == admitted {
			continue
		}
		if w.blockedBy == nil || !slices.Contains(w.blockedBy.blockedWaiters, w) || r.blockerOf(w) == nil {
			r.Fatalf("seed %d: a request waits for nothing", seed)
		}
	}
}

// TestNoLockWaitsForAFence checks that a Lock does not wait behind a fence, because the command that the fence protects
// may itself wait for the Lock's transaction.
func TestNoLockWaitsForAFence(t *testing.T) {
	keys := []Key{{Name: "k"}}
	for _, isHeld := range []bool{false, true} {
		table := NewTable[int, int]()
		h, fence := &holder{Keys: keys}, &holder{Keys: keys, IsFence: true}
		if isHeld {
			table.Hold(h)
		}
		table.Hold(fence)
		write, lock := &waiter{Keys: keys}, &waiter{Mode: Lock, Keys: keys, LockHolder: &holder{Keys: keys}}
		if outcome, _ := table.Enter(write, true /* mayWait */); outcome != Queued {
			t.Fatal("the write does not wait")
		}
		outcome, _ := table.Enter(lock, true /* mayWait */)
		if granted := table.Release(h); outcome != Admitted && !slices.Equal(granted, []*waiter{lock}) {
			t.Errorf("the lock waits for the fence (the key had another holder: %v)", isHeld)
		}
	}
}

// TestARefusedRequestDoesNotGoOn releases a key after a waiter has been refused, but before the waiter has left the
// table. The waiter must not be admitted.
func TestARefusedRequestDoesNotGoOn(t *testing.T) {
	table := NewTable[int, int]()
	keys := []Key{{Name: "k"}}
	h := &holder{Keys: keys}
	table.Hold(h)
	w := &waiter{Keys: keys}
	if outcome, blockingHolder := table.Enter(w, true /* mayWait */); outcome != Queued || blockingHolder != h {
		t.Fatal("the request does not wait")
	}
	if !table.Refuse(w) {
		t.Fatal("the request cannot be refused")
	}
	if granted := table.Release(h); len(granted) != 0 {
		t.Error("the refused request was admitted")
	}
	table.Leave(w)
	if !table.IsIdle() || len(table.keys) > 0 {
		t.Error("the table is not empty after the request has left")
	}
}
