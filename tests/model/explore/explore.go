// Package explore goes through all states of a small model of a protocol.
package explore

import (
	"slices"
	"strings"
	"testing"
)

// Model starts with the zero state.
type Model[S comparable] interface {
	// Next passes each successor of a state to visit.
	Next(s S, visit func(next S, step string))
	// Check returns the guarantee that a state violates, if any. isResult is true if there was something to check.
	Check(s S) (violated string, isResult bool)
}

// search returns the first violation, and a shortest way to it. It fails if no state has a result.
func search[S comparable](t *testing.T, m Model[S]) (violated, trace string) {
	t.Helper()
	type origin struct {
		parent int
		step   string
	}
	queue, origins := make([]S, 1), make([]origin, 1)
	known, hasResult := map[S]bool{queue[0]: true}, false
	for i := 0; i < len(queue); i++ {
		violated, isResult := m.Check(queue[i])
		if hasResult = hasResult || isResult; violated != "" {
			var steps []string
			for ; i > 0; i = origins[i].parent {
				steps = append(steps, origins[i].step)
			}
			slices.Reverse(steps)
			return violated, strings.Join(steps, "; ")
		}
		m.Next(queue[i], func(next S, step string) {
			if !known[next] {
				known[next] = true
				queue, origins = append(queue, next), append(origins, origin{i, step})
			}
		})
	}
	if t.Logf("%+v: %d states", m, len(queue)); !hasResult {
		t.Errorf("%+v never has a result", m)
	}
	return "", ""
}

// WantViolation fails unless a model violates the given guarantee first. If that is empty, it must violate none.
func WantViolation[S comparable](t *testing.T, m Model[S], want string) {
	t.Helper()
	if got, trace := search(t, m); got != want {
		t.Errorf("%+v violates %q, want %q: %s", m, got, want, trace)
	}
}
