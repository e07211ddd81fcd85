package sim

import (
	"cmp"
	"flag"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

var ordersFlag = flag.Duration("orders", 0, "simulated `duration` of TestAnOperatorsHour; 0 means a short one that fits into a test run")

// TestAnOperatorsHour issues a random operator command every second while
// faults come and go. Every second it also checks all explanations and replays
// all decisions.
func TestAnOperatorsHour(t *testing.T) {
	duration := cmp.Or(*ordersFlag, size.Of(t, 30*time.Second, 2*time.Minute))
	w := newWorld(Options{Seed: *firstFlag})
	p := &w.profile
	p.nodes, p.replicas, p.groups, p.shards, p.clients, p.window, p.keys = 5, 3, 3, 8, 2, 2, 2
	p.damage, p.smallSend, p.leaderCrashes, p.leases, p.replace = damageNone, false, 0, false, 4*time.Second
	p.drop, p.delay, p.sync, p.drift = 10, 3*time.Millisecond, 3*time.Millisecond, 10
	p.moveEvery, p.faultEvery, p.opEvery, p.duration = time.Second, 3*time.Second, 500*time.Millisecond, duration
	w.rollout.installEvery, w.clocks.ahead = 0, 0
	checks, lastCheck := 0, time.Duration(0)
	w.watch = func() {
		if w.now-lastCheck >= time.Second {
			lastCheck = w.now
			checks++
			w.states.checkDecisions()
			w.states.checkExplained()
		}
	}
	r := w.run()
	if r.Violation != nil {
		t.Fatalf("seed %d: %v\nreplay: go test ./tests/sim -run TestAnOperatorsHour -first %d -orders %v", *firstFlag, r.Violation, *firstFlag, duration)
	}
	decisions, events := shardctrler.DecisionID(0), uint64(0)
	for _, n := range w.nodes {
		if m := n.control.machine; m != nil {
			decisions, events = max(decisions, m.State().LastDecision), max(events, uint64(m.State().LastEvent))
		}
	}
	t.Logf("in %v of simulated time: %d rounds of explanations, %d decisions, %d events, %+v", r.Took, checks, decisions, events, r.Counts)
	// The bounds are low, because half of the commands are refused and no
	// decisions are made without a leader.
	if c := r.Counts; decisions < shardctrler.DecisionID(duration/(6*time.Second)) || c.Moves+c.Drains+c.Joins+c.Leaves < int(duration/(15*time.Second)) {
		t.Error("too few operator commands took effect for a meaningful test")
	}
}
