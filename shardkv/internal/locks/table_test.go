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

// run adds and removes random requests, and checks after each step which of them go on.
type run struct {
	*testing.T
	Table[int, int]
	rand  *rand.Rand
	going []*waiter // that go on and have not ended
	gone  int
}

// TestNoRequestStarves checks that no two transactions hold a key, that locks of a key are taken in the order of
// arrival, and that all requests go on in the end.
func TestNoRequestStarves(t *testing.T) {
	for seed := range uint64(200) {
		r := &run{T: t, Table: NewTable[int, int](), rand: rand.New(rand.NewPCG(seed, 1))}
		came := 0
		for range 400 {
			if r.rand.IntN(2) == 0 {
				came++
				r.comes()
			} else {
				r.oneStep()
			}
			r.check(seed)
		}
		for steps := 0; len(r.going) > 0 && steps <= 100*came; steps++ {
			r.oneStep()
			r.check(seed)
		}
		if requests, bytes := r.Size(); !r.Idle() || r.gone != came || len(r.keys)+len(r.spans)+bytes > 0 {
			t.Fatalf("seed %d: %d of %d went on, %d still wait, %d keys and %d holders are left", seed, r.gone, came, requests, len(r.keys), len(r.holders))
		}
	}
}

// comes adds a new request.
func (r *run) comes() {
	w := &waiter{Bytes: 1, Mode: Mode(r.rand.IntN(5))}
	for range 1 + r.rand.IntN(3) {
		w.Keys = append(w.Keys, Key{Name: fmt.Sprint(r.rand.IntN(4))})
	}
	w.Keys = Once(w.Keys)
	switch {
	case w.Mode == Lock:
		w.Locks = &holder{Keys: w.Keys, Fence: r.rand.IntN(8) == 0}
	case w.Mode == Barrier && r.rand.IntN(2) == 0: // a hand-off
		w.Keys, w.Spans = nil, []Span{{}}
	case w.Mode == Read && len(r.holders) > 0 && r.rand.IntN(2) == 0:
		w.Keys, w.Until = nil, r.holders[r.rand.IntN(len(r.holders))]
	}
	if o, _ := r.Enter(w, true); o == Admitted {
		r.goOn(w)
	}
}

// names reports whether a request names a key, or all keys.
func names(w *waiter, k Key) bool { return len(w.Spans) > 0 || slices.Contains(w.Keys, k) }

// goOn checks that requests may go on.
func (r *run) goOn(all ...*waiter) {
	for i, w := range all {
		r.gone++
		r.going = append(r.going, w)
		for _, h := range r.holders {
			follows := slices.ContainsFunc(all[i:], func(other *waiter) bool { return other.Locks == h })
			late := w.Mode == Read || w.Mode == Barrier
			waits := !h.releasing || late
			if h.Fence {
				waits = w.Mode == Write && w.arrival > h.since
			}
			if !follows && waits && (h == w.Until || slices.ContainsFunc(h.Keys, func(k Key) bool { return names(w, k) })) {
				r.Fatalf("%v goes on although a holder has %v", w.Keys, h.Keys)
			}
		}
		for other := range r.queued {
			if w.Mode == Lock && other.arrival < w.arrival && !other.isFenced() && slices.ContainsFunc(w.Keys, func(k Key) bool { return names(other, k) }) {
				r.Fatalf("the lock of %v overtakes an earlier request for %v", w.Keys, other.Keys)
			}
		}
	}
}

// oneStep lets one of the requests that go on take its next step.
func (r *run) oneStep() {
	if len(r.going) == 0 {
		return
	}
	at := r.rand.IntN(len(r.going))
	w := r.going[at]
	switch {
	case w.Mode == Lock && !w.Locks.Committed && r.rand.IntN(4) == 0: // a key was locked after all
		r.going = slices.Delete(r.going, at, at+1)
		r.gone--
		arrival := w.arrival
		r.goOn(r.Retry(w)...)
		if w.arrival != arrival {
			r.Fatal("a request loses its position because a key was locked")
		}
		return
	case w.Mode == Lock && !w.Locks.Committed:
		w.Locks.Committed = true
		return
	case w.Mode == Lock && !w.Locks.Fence && !w.Locks.releasing:
		r.goOn(r.Releasing(w.Locks, true)...)
		return
	}
	r.going = slices.Delete(r.going, at, at+1)
	if w.Mode == Lock {
		r.goOn(r.Release(w.Locks)...)
	}
	r.goOn(r.Leave(w)...)
}

// check expects each request that waits to wait for something that is there.
func (r *run) check(seed uint64) {
	for w := range r.queued {
		if w.Mode == Barrier && w.state == admitted {
			continue
		}
		if w.blockedBy == nil || !slices.Contains(w.blockedBy.blocked, w) || r.blockerOf(w) == nil {
			r.Fatalf("seed %d: a request waits for nothing", seed)
		}
	}
}

// TestNoLockWaitsForAFence: a fenced command may wait for the transaction of the Lock.
func TestNoLockWaitsForAFence(t *testing.T) {
	keys := []Key{{Name: "k"}}
	for _, held := range []bool{false, true} {
		l := NewTable[int, int]()
		h, fence := &holder{Keys: keys}, &holder{Keys: keys, Fence: true}
		if held {
			l.Hold(h)
		}
		l.Hold(fence)
		write, lock := &waiter{Keys: keys}, &waiter{Mode: Lock, Keys: keys, Locks: &holder{Keys: keys}}
		if o, _ := l.Enter(write, true); o != Waits {
			t.Fatal("the write does not wait")
		}
		o, _ := l.Enter(lock, true)
		if going := l.Release(h); o != Admitted && !slices.Equal(going, []*waiter{lock}) {
			t.Errorf("held before: %v: the lock waits for the fence", held)
		}
	}
}

// TestARefusedRequestDoesNotGoOn releases a key after a request that waits for it got the answer that it has had no
// effect, and before the request has left.
func TestARefusedRequestDoesNotGoOn(t *testing.T) {
	l := NewTable[int, int]()
	keys := []Key{{Name: "k"}}
	h := &holder{Keys: keys}
	l.Hold(h)
	w := &waiter{Keys: keys}
	if o, by := l.Enter(w, true); o != Waits || by != h {
		t.Fatal("it does not wait")
	}
	if !l.Refuse(w) {
		t.Fatal("it cannot be refused")
	}
	if going := l.Release(h); len(going) != 0 {
		t.Error("it goes on")
	}
	if l.Leave(w); !l.Idle() || len(l.keys) > 0 {
		t.Error("it has left something behind")
	}
}
