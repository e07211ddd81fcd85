package sim

import (
	"cmp"
	"flag"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/shardctrler/ctrltest"
)

var ordersFlag = flag.Duration("orders", 0, "simulated `duration` of TestAnOperatorsHour; 0 means a duration that fits into a test run")

// TestAnOperatorsHour issues a random operator command every second while
// faults come and go. Every second it also checks all explanations and replays
// all decisions. It simulates a full hour only with -orders 1h.
func TestAnOperatorsHour(t *testing.T) {
	duration := cmp.Or(*ordersFlag, size.Choose(t, 30*time.Second, 2*time.Minute))
	w := newWorld(Options{Seed: *firstFlag})
	p := &w.profile
	p.nodes = 5
	p.replicas = 3
	p.groups = 3
	p.shards = 8
	p.clients = 2
	p.openCallsMax = 2
	p.keys = 2
	p.damage = damageNone
	p.smallSend = false
	p.leaderCrashPercent = 0
	p.replaceAfter = 4 * time.Second
	p.dropRate = 10
	p.delay = 3 * time.Millisecond
	p.syncTimeMax = 3 * time.Millisecond
	p.drift = 10
	p.moveEvery = time.Second
	p.faultEvery = 3 * time.Second
	p.opEvery = 500 * time.Millisecond
	p.duration = duration
	w.rollout.installEvery = 0
	w.clocks.jumpAhead = 0
	checks, lastCheck := 0, time.Duration(0)
	w.afterEvent = func() {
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
	decisions, events := ctrltest.DecisionID(0), uint64(0)
	for _, n := range w.nodes {
		if m := n.control.machine; m != nil {
			decisions = max(decisions, m.State().LastDecision)
			events = max(events, uint64(m.State().LastEvent))
		}
	}
	t.Logf("in %v of simulated time: %d rounds of explanations, %d decisions, %d events, %+v", r.Took, checks, decisions, events, r.Counts)
	// The bounds are low, because half of the commands are refused and no
	// decisions are made without a leader.
	if c := r.Counts; decisions < ctrltest.DecisionID(duration/(6*time.Second)) || c.Moves+c.Drains+c.Joins+c.Leaves < int(duration/(15*time.Second)) {
		t.Errorf("only %d decisions and %d operator commands took effect, too few for a meaningful test",
			decisions, c.Moves+c.Drains+c.Joins+c.Leaves)
	}
}
