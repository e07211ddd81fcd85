package raft_test

import (
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

func TestReadRoundsOverlap(t *testing.T) {
	g := newLedGroup(t, 3)
	var rounds [3][]raft.Message
	for i := range rounds {
		g.must(g.core(1).ReadIndex(uint64(i + 1)))
		g.turn()
		if rounds[i] = takeMessages[*raft.AppendEntries](g, 1); len(rounds[i]) != 2 {
			t.Fatalf("read %d caused %d messages, want a round", i+1, len(rounds[i]))
		}
	}
	// The second round is lost. The third confirms its read too.
	for _, i := range []int{0, 2} {
		g.deliver(rounds[i][0])
		g.settle()
		if got := g.replica(1).Reads; len(got) != i+1 {
			t.Fatalf("after round %d, the answers are %+v", i+1, got)
		}
	}
}

func TestFollowersShareTheNextRoundUnlessTheirReadsOverlap(t *testing.T) {
	g := newLedGroup(t, 5)
	for i, c := range []struct {
		from         raft.ReplicaID
		wantMessages int
	}{{2, 4}, {3, 0}, {4, 0}, {3, 4}, {2, 4}} {
		if got := g.step(c.from, 1, 1, &raft.ReadIndexRequest{ID: uint64(i + 1)}); len(got) != c.wantMessages {
			t.Errorf("request %d, from replica %d, caused %d messages, want %d", i+1, c.from, len(got), c.wantMessages)
		}
	}
}
