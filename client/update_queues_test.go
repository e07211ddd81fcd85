package client

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// joinTurn queues a turn. Each letter of names is a key.
func joinTurn(qs *turnQueues, names string) *turn {
	var keys []turnKey
	for name := range strings.SplitSeq(names, "") {
		keys = append(keys, turnKey{key: name})
	}
	t := &turn{patience: time.Second, ready: make(chan struct{})}
	qs.join(t, keys)
	return t
}

func (t *turn) isHolder() bool { return t.queues != nil && t.queues[0].holder == t }

func TestTurnsAreFair(t *testing.T) {
	var qs turnQueues
	a1, a2, ab, b1 := joinTurn(&qs, "a"), joinTurn(&qs, "a"), joinTurn(&qs, "ab"), joinTurn(&qs, "b")
	if a2.isHolder() || !b1.isHolder() {
		t.Fatal("want a turn to overtake a waiter that is not the first in all its queues, but not a holder")
	}
	a3 := joinTurn(&qs, "a")
	qs.leave(a1, 0, 0)
	qs.leave(a2, 0, 0)
	if a3.isHolder() {
		t.Fatal("a turn has taken a reserved key")
	}
	qs.leave(b1, 0, 300*time.Millisecond)
	if !ab.isHolder() {
		t.Fatal("the oldest waiter has not started")
	}
	if want := 700 * time.Millisecond; ab.patience != want || a3.patience != want {
		t.Errorf("the patience is %v behind the holder, and %v behind that waiter, want %v", ab.patience, a3.patience, want)
	}
}

func TestTurnQueuesNeverStallAndEndEmpty(t *testing.T) {
	var qs turnQueues
	var turns []*turn
	random := rand.New(rand.NewPCG(1, 2))
	for step := 0; step < 20_000 || len(turns) > 0; step++ {
		if step < 20_000 && random.IntN(20) >= len(turns) {
			joined := joinTurn(&qs, []string{"a", "b", "c", "ab", "bc", "ca", "cd", "abd"}[random.IntN(8)])
			joined.deadline = time.Now().Add(time.Duration(random.IntN(9)) * time.Hour)
			turns = append(turns, joined)
		} else {
			qs.leave(turns[random.IntN(len(turns))], time.Duration(random.IntN(3))*time.Hour, 300*time.Millisecond)
		}
		turns = slices.DeleteFunc(turns, func(w *turn) bool { return w.queues == nil })
		if len(turns) > 0 && !slices.ContainsFunc(turns, (*turn).isHolder) {
			t.Fatalf("step %d: %d turns wait for nobody", step, len(turns))
		}
		if slices.ContainsFunc(turns, (*turn).canStart) {
			t.Fatalf("step %d: a waiter could have started", step)
		}
		for _, q := range qs.queues {
			if slices.ContainsFunc(q.waiters[:q.latePrefix], func(w *turn) bool { return !w.isLate }) {
				t.Fatalf("step %d: a queue skips a waiter that is not late", step)
			}
		}
	}
	if qs.queues != nil {
		t.Errorf("%d queues are left", len(qs.queues))
	}
}

func TestATurnExpiresDuringARequest(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var qs turnQueues
		began := time.Now()
		for i := range 3 {
			taker := &turnTaker{queues: &qs, patience: turnPatience, keys: []turnKey{{key: "a"}}}
			err := taker.wait(t.Context(), nil, time.Time{})
			if took, want := time.Since(began), time.Duration(i)*turnTimeMax; err != nil || taker.held == nil || took != want {
				t.Fatalf("wait %d has ended after %v (%v), want a turn after %v", i, took, err, want)
			}
			defer taker.release()
			taker.beginAttempt()
			taker.beginRead()
		}
	})
}
