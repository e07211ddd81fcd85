package raft_test

import (
	"errors"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

// exchange delivers messages until there are none, but syncs no write.
func (g *group) exchange() {
	for isQuiet := false; !isQuiet; {
		g.turn()
		isQuiet = true
		for _, r := range g.replicas {
			for _, m := range takeMessages[raft.Body](g, r.Member.Replica) {
				g.deliver(m)
				isQuiet = false
			}
		}
	}
}

func TestAnElectionOutlastsSlowDisks(t *testing.T) {
	g := newIdleGroup(t, 3)
	waitImpatiently := func(ids ...raft.ReplicaID) {
		for _, id := range ids {
			g.tick(id, 5*electionTicks)
			g.exchange()
			g.core(id).Campaign()
			g.exchange()
		}
	}
	g.core(1).Campaign()
	g.exchange()
	waitImpatiently(1) // The candidate stores its vote.
	g.must(g.replica(1).Persist(g.replica(1).Unsynced()))
	g.exchange()
	waitImpatiently(1, 2, 3) // The voters store theirs.
	g.settle()
	if role, term := g.core(1).Role(), g.core(1).Term(); role != raft.Leader || term != 1 {
		t.Errorf("the first candidate is %v in term %d, want leader in term 1", role, term)
	}
}

func TestATransferWaitsLongerForASlowTarget(t *testing.T) {
	for _, catchUpTicks := range []int{0, electionTicks - 1} {
		g := newLedGroup(t, 3)
		wait := func(ticks int) {
			for range ticks {
				g.tick(1, 1)
				g.exchange()
			}
		}
		_, _, err := g.core(1).Propose([]byte("a"))
		g.must(errors.Join(err, g.core(1).TransferLeadership(2)))
		g.exchange()
		wait(catchUpTicks)
		g.must(g.replica(2).Persist(g.replica(2).Unsynced()))
		g.exchange()

		// The target never finishes storing its vote.
		wait(electionTicks + catchUpTicks - 1)
		if _, _, err := g.core(1).Propose([]byte("b")); !errors.Is(err, raft.ErrTransferring) {
			t.Errorf("after a catch-up of %d ticks, a proposal returned %v, want ErrTransferring", catchUpTicks, err)
		}
		wait(1)
		_, _, err = g.core(1).Propose([]byte("c"))
		g.must(err)
	}
}
