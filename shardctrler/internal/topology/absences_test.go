package topology

import (
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestAbsences(t *testing.T) {
	node := func(id raft.NodeID, state shardmap.NodeState) Node { return Node{ID: id, State: state, Since: 100_000} }
	const up, down = shardmap.NodeUp, shardmap.NodeDown
	members := func(ids ...raft.NodeID) (all []shardmap.Member) {
		for _, id := range ids {
			all = append(all, shardmap.Member{Node: id})
		}
		return all
	}
	// Each Absence is {Node, Since, ReplacedAt}. A node that was marked as down at 100 s fell silent at 95 s, and is
	// replaced 60 s after that.
	for name, test := range map[string]struct {
		nodes   []Node
		members []shardmap.Member
		want    []Absence
	}{
		"all up":        {[]Node{node(1, up), node(2, up)}, members(1, 2), nil},
		"a spare node":  {[]Node{node(1, up), node(2, up), node(3, down), node(4, up)}, members(1, 2, 3), []Absence{{3, 95_000, 155_000}}},
		"no spare node": {[]Node{node(1, up), node(2, up), node(3, down)}, members(1, 2, 3), []Absence{{3, 95_000, 0}}},
		"no replicas":   {[]Node{node(1, up), node(2, up), node(3, down), node(4, up)}, members(1, 2), []Absence{{3, 95_000, 0}}},
		"a learner on the spare": {[]Node{node(1, up), node(2, up), node(3, down), node(4, up)},
			append(members(1, 2, 3), shardmap.Member{Node: 4, Learner: true}), []Absence{{3, 95_000, 155_000}}},
		"no majority":           {[]Node{node(1, down), node(2, down), node(3, up), node(4, up)}, members(1, 2, 3), []Absence{{1, 95_000, 0}, {2, 95_000, 0}}},
		"the other is draining": {[]Node{node(1, up), node(2, down), node(3, shardmap.NodeDraining)}, members(1, 2), []Absence{{2, 95_000, 0}}},
	} {
		s := &State{Nodes: test.nodes, Groups: []Group{{ID: 2, Members: test.members}}, Policy: Policy{ReplaceAfter: 60_000}}
		if got := s.Absences(); !slices.Equal(got, test.want) {
			t.Errorf("%s: %v, want %v", name, got, test.want)
		}
	}
}
