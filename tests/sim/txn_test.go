package sim

import (
	"cmp"
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/raft"
)

// usableWithin is how long keys may be locked after a fault. It includes the time until the client
// notices that a machine is gone, and the election of a leader.
const usableWithin = 6 * time.Second

// txnScenario injects one fault in the middle of a transaction, in an otherwise healthy cluster.
type txnScenario struct {
	*testing.T
	w *world
	// step is the step of the transaction after which the fault happens, as soon as a leader has applied it.
	step txnStep
	// victim is "home", "participant" or "client".
	victim string
	// fault is "kill", "pause", "cut" or "silent". A silent fault kills the leader before it responds to
	// the step.
	fault string

	// faultAt is the time of the fault, or 0 before it.
	faultAt time.Duration
	// probe is a read of all keys that starts together with the fault.
	probe *op
}

// TestEachStepOfATransaction injects a fault right after each step of a transaction, with and without
// concurrent shard moves. It kills, pauses or disconnects the leader of the deciding group (the home), the leader of
// the other group (a participant), or the clients. No transaction may be partly applied, lost or applied twice, and all
// keys must be unlocked soon.
func TestEachStepOfATransaction(t *testing.T) {
	seed := uint64(0)
	for step := txnPrepare; step <= txnForget; step++ {
		for _, victim := range []string{"home", "participant", "client"} {
			for _, fault := range []string{"kill", "silent", "pause", "cut"} {
				for _, withMoves := range []bool{false, true} {
					seed++
					// Only a leader can have a silent fault. Without -all-steps, run only a sample of the combinations.
					isImpossible := victim == "client" && fault == "silent"
					isOutsideSample := !*allSteps && ((seed/2+uint64(step))%2 == 0 || seed%size.Choose[uint64](t, 10, 1) != 0)
					if isImpossible || isOutsideSample {
						continue
					}
					name := fmt.Sprintf("%v/%s/%s", step, victim, fault)
					if withMoves {
						name += "/moves"
					}
					t.Run(name, func(t *testing.T) {
						s := &txnScenario{T: t, step: step, victim: victim, fault: fault}
						s.run(seed, withMoves)
					})
				}
			}
		}
	}
}

func (s *txnScenario) run(seed uint64, withMoves bool) {
	w := newWorld(Options{Seed: seed, Transactions: true})
	s.w = w
	p := &w.profile
	p.beQuiet()
	p.groups = 2
	p.clients = 3
	p.openCallsMax = 2
	p.quiet = false
	p.opEvery = 8 * time.Millisecond
	p.duration = 3 * time.Second
	if withMoves {
		p.moveEvery = 150 * time.Millisecond
	}
	w.rollout = rollout{release: newRelease, level: newRelease}
	w.clocks.jumpAhead = 0
	w.txns = txnProfile{percent: 90, accounts: 3}
	w.onStep = s.onStep
	r := w.run()
	switch {
	case r.Violation != nil:
		s.Fatalf("seed %d: %v", seed, r.Violation)
	case s.faultAt == 0:
		s.Fatal("no leader applied this step")
	case !withMoves && s.probe.outcome != outcomeOK:
		s.Fatalf("the keys could not be read: %v", s.probe)
	case !withMoves && s.probe.end-s.faultAt > usableWithin:
		s.Errorf("all keys could be read again after %v, want at most %v", s.probe.end-s.faultAt, usableWithin)
	}
}

// onStep is called when a leader has applied a step. It lets the first steps of the run pass, and then injects the
// fault once, at the scenario's step.
func (s *txnScenario) onStep(n *node, group raft.GroupID, step txnStep) {
	w := s.w
	switch {
	case s.faultAt != 0 || w.counts.Steps < 30:
		return
	case step == txnPrepare && s.step == txnAsk:
		// A participant only asks for the decision if its client is gone.
		for _, c := range w.clients[1:] {
			w.after(0, c.vanish)
		}
		return
	case step != s.step:
		return
	}
	s.faultAt = w.now
	victim := n
	// If the victim is the leader of the other group, pass nil, so that the method inject looks that leader up.
	if (s.victim == "home") != (group == homeGroup) {
		victim = nil
	}
	if victim != nil && s.fault == "silent" {
		victim.silent = true
	}
	w.after(0, func() { s.inject(victim) })
}

// These runs have two groups. The one with the higher ID is the home of every transaction that touches
// it.
const (
	otherGroup raft.GroupID = 2
	homeGroup  raft.GroupID = 3
)

const faultDuration = 800 * time.Millisecond

func (s *txnScenario) inject(n *node) {
	w := s.w
	switch {
	case n != nil:
	case s.victim == "home":
		n = w.leader(homeGroup)
	case s.victim == "participant":
		n = w.leader(otherGroup)
	}
	w.note("strike", 0, uint64(s.step), 0, func() string { return s.victim + " " + s.fault })
	if s.victim == "client" {
		for _, c := range w.clients[1:] {
			switch s.fault {
			case "kill":
				c.vanish()
			case "pause":
				c.pausedUntil = w.now + faultDuration
			default:
				w.network.split([]endpoint{endpoint(c.num)}, w.shuffledNodes(), true /* bothWays */)
				w.after(faultDuration, w.network.heal)
			}
		}
	}
	switch {
	case s.victim == "client" || n == nil:
	case s.fault == "pause":
		n.pause(faultDuration)
	case s.fault == "cut":
		w.isolate(n, faultDuration)
	default:
		n.crash()
		w.after(faultDuration, n.restartIfDown)
	}
	s.probe = w.txnBuilder.readAll()
	s.probe.longDeadline = true
	w.clients[0].begin(s.probe)
}

// TestHotAccounts runs transfers from one account over slow links, with all faults. So groups offer to decide them, or
// offer a batch if there are few accounts.
func TestHotAccounts(t *testing.T) {
	var total Counts
	for i := range uint64(cmp.Or(*seedsFlag, size.Choose(t, 8, 40))) {
		seed := *firstFlag + i
		w := newWorld(Options{Seed: seed, Transactions: true})
		p := &w.profile
		p.clients = 3
		p.openCallsMax = 5
		p.delay = 20 * time.Millisecond
		p.duration = 4 * time.Second
		p.faultEvery *= 3
		p.moveEvery *= 3
		w.txns = txnProfile{percent: 95, hotPercent: 90, accounts: 60, leaderFaultRate: 5, clientFaultRate: 2}
		w.rollout = rollout{release: newRelease, level: newRelease}
		if seed%8 < 3 {
			w.txns.accounts = 3
		}
		r := w.run()
		if r.Violation != nil {
			t.Fatalf("%v\nreplay: go test ./tests/sim -run HotAccounts -first %d -seeds 1", r.Violation, seed)
		}
		total.Add(r.Counts)
	}
	t.Logf("%+v", total)
	if *seedsFlag == 0 && (total.Offers == 0 || total.Forecasts == 0) {
		t.Errorf("got %d offers to decide and %d forecasts, want some of each", total.Offers, total.Forecasts)
	}
}
