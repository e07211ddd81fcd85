package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/raft"
)

// usableWithin is how long keys may be locked after a fault. It includes the time until the client
// notices that a machine is gone, and the election of a leader.
const usableWithin = 6 * time.Second

// strike is one fault in the middle of a transaction, in a run without other faults.
type strike struct {
	*testing.T
	w      *world
	step   txnStep // when a leader has just applied this
	victim string  // home, participant or client
	fault  string  // kill, silent (killed before its answer to the step is sent), pause or cut

	at      time.Duration // 0: not yet
	watched *op           // reads all keys; started with the fault
}

// TestEachStepOfATransaction: when a leader has just applied a step, the leader of the home, the
// leader of a participant, or the clients are killed, paused or disconnected, with and without moves
// of shards at the same time. Nothing may be torn, lost or doubled, and soon no key is locked.
func TestEachStepOfATransaction(t *testing.T) {
	seed := uint64(0)
	for step := txnPrepare; step <= txnForget; step++ {
		for _, victim := range []string{"home", "participant", "client"} {
			for _, fault := range []string{"kill", "silent", "pause", "cut"} {
				for _, moves := range []bool{false, true} {
					seed++
					if victim == "client" && fault == "silent" || !*allSteps && ((seed/2+uint64(step))%2 == 0 || seed%size.Of[uint64](t, 10, 1) != 0) {
						continue
					}
					name := fmt.Sprintf("%v/%s/%s", step, victim, fault)
					if moves {
						name += "/moves"
					}
					t.Run(name, func(t *testing.T) {
						s := &strike{T: t, step: step, victim: victim, fault: fault}
						s.play(seed, moves)
					})
				}
			}
		}
	}
}

func (s *strike) play(seed uint64, moves bool) {
	w := newWorld(Options{Seed: seed, Transactions: true})
	s.w = w
	p := &w.profile
	p.beQuiet()
	p.groups, p.clients, p.window, p.quiet = 2, 3, 2, false
	p.opEvery, p.duration = 8*time.Millisecond, 3*time.Second
	if moves {
		p.moveEvery = 150 * time.Millisecond
	}
	w.rollout, w.clocks.ahead = rollout{release: newRelease, level: 2}, 0
	w.txns = txnProfile{share: 90, accounts: 3}
	w.onStep = s.stepped
	r := w.run()
	switch {
	case r.Violation != nil:
		s.Fatalf("seed %d: %v", seed, r.Violation)
	case s.at == 0:
		s.Fatal("no leader applied this step")
	case !moves && s.watched.outcome != outcomeOK:
		s.Fatalf("the keys could not be read: %v", s.watched)
	case !moves && s.watched.end-s.at > usableWithin:
		s.Errorf("all keys could be read again after %v, want at most %v", s.watched.end-s.at, usableWithin)
	}
}

// stepped is called when a leader has applied a step.
func (s *strike) stepped(n *node, group raft.GroupID, step txnStep) {
	w := s.w
	switch {
	case s.at != 0 || w.counts.Steps < 30:
		return
	case step == txnPrepare && s.step == txnAsk: // a participant asks only if its client is gone
		for _, c := range w.clients[1:] {
			w.after(0, c.vanish)
		}
		return
	case step != s.step:
		return
	}
	s.at = w.now
	victim := n
	if (s.victim == "home") != (group == homeGroup) { // the other side
		victim = nil
	}
	if victim != nil && s.fault == "silent" {
		victim.silent = true
	}
	w.after(0, func() { s.cause(victim) })
}

// The groups of these runs. The one with the highest ID is the home of all transactions that touch it.
const (
	otherGroup raft.GroupID = 2
	homeGroup  raft.GroupID = 3
)

const strikeTakes = 800 * time.Millisecond

func (s *strike) cause(n *node) {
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
				c.until = w.now + strikeTakes
			default:
				w.network.split([]party{party(c.place)}, w.parties(), true)
				w.after(strikeTakes, w.network.heal)
			}
		}
	}
	switch {
	case s.victim == "client" || n == nil:
	case s.fault == "pause":
		n.pause(strikeTakes)
	case s.fault == "cut":
		w.isolate(n, strikeTakes)
	default:
		n.crash()
		w.after(strikeTakes, n.revive)
	}
	s.watched = w.readAll()
	s.watched.patient = true
	w.clients[0].begin(s.watched)
}
