package multiraft

import (
	"errors"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

func TestANodeCanCampaignLast(t *testing.T) {
	for _, lastNode := range []raft.NodeID{2, 3, 0} { // 0 stands for all nodes.
		w := newDamageWorld(t, func(o *Options) {
			campaignsLast := lastNode == 0 || lastNode == o.Self
			o.CampaignsLast = func() bool { return campaignsLast }
		})
		term := w.statusOf(1).Term
		w.crash(1)
		if leader := w.leader(2); leader == lastNode || w.statusOf(leader).Term != term+1 {
			t.Errorf("with node %d campaigning last, node %d leads in term %d, after term %d; want another node to win the next term", lastNode, leader, w.statusOf(leader).Term, term)
		}
	}
}

func TestANewLeaderDoesNotAssumeASilentVoterIsIntact(t *testing.T) {
	w := newDamageWorld(t, withoutSnapshots)
	w.crash(3)
	if err := w.nodes[1].host.Transfer(2, 2); err != nil {
		t.Fatal(err)
	}
	w.until("node 2 leads", func() bool { return w.statusOf(2).Role == raft.Leader })
	w.mustPropose(2, "b")
	w.damage("#a", 1, 2)
	var changeErr error
	voters := []raft.Member{{Replica: 2, Node: 2}, {Replica: 3, Node: 3}}
	w.run(5 * time.Second)
	w.nodes[w.leader(2)].host.ChangeMembership(2, 1 /* epoch */, voters, nil, func(err error) { changeErr = err })
	w.run(time.Second)
	if !errors.Is(changeErr, raft.ErrNotCaughtUp) {
		t.Errorf("a change that leaves only a damaged and a silent voter returned %v, want ErrNotCaughtUp", changeErr)
	}
}
