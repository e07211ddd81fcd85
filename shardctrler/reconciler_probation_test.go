package shardctrler

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestProbationCommands(t *testing.T) {
	r := newTestCluster(t, 3 /* nodes */, 16 /* shards */, 3 /* replicas */, 2 /* groups */)
	reports := []*flotillav1.NodeReport{{NodeId: 2, Failures: []*flotillav1.NodeFailure{{Number: 1}, {Number: 2}, {Number: 3}}}}
	// expect checks the number of commands at the given time after the state's time, and applies them.
	expect := func(when string, elapsed time.Duration, want int) {
		t.Helper()
		commands := probationCommands(TurnInput{Now: time.UnixMilli(r.state.Time).Add(elapsed), State: r.state, Reports: reports})
		if len(commands) != want {
			t.Fatalf("%s: %+v, want %d commands", when, commands, want)
		}
		for _, c := range commands {
			r.apply(t, c)
		}
	}
	expect("after the failures", 0, 1)
	expect("during the probation", 14*time.Minute, 0)
	expect("at its end", 15*time.Minute, 1)
	expect("afterwards", 15*time.Minute, 0)
}
