package topology

import (
	"errors"
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Removed nodes do not count toward nodesMax. After years of replacing machines, a cluster still accepts new nodes, and
// still refuses the removed ones.
func TestNodesThatWereRemovedDoNotCount(t *testing.T) {
	r := newTestCluster()
	r.apply(initCommand(16 /* shards */, 1 /* replicas */, 1 /* groups */))
	join := func(name string) raft.NodeID {
		answer := r.apply(Register{Registration: registrationOf(name)})
		registered, ok := answer.(Registered)
		if !ok {
			t.Fatalf("a new node is refused, although the cluster has room: %v", answer)
		}
		return registered.Node
	}
	first := join("first")
	r.apply(RemoveNode{Node: first})
	for id := first + 1; len(r.state.Nodes) < nodesMax; id++ {
		r.state.Nodes = append(r.state.Nodes, Node{ID: id, Registration: registrationOf(fmt.Sprint("n", id)), State: shardmap.NodeRemoved})
		r.state.LastNode = id
	}
	last := join("last")
	r.apply(RemoveNode{Node: last})
	join("one more")
	for name, id := range map[string]raft.NodeID{"first": first, "last": last} {
		result := r.apply(Register{ClusterID: "cluster", Node: id, Registration: registrationOf(name)})
		if err, _ := result.(error); !errors.Is(err, ErrNodeRemoved) && !errors.Is(err, ErrUnknownNode) {
			t.Errorf("the %s node that was removed is back: %v", name, result)
		}
	}
	if len(r.state.Nodes) > nodesMax {
		t.Errorf("%d nodes are kept, want at most nodesMax", len(r.state.Nodes))
	}
}

// If Init accepts a number of groups, the planner must be able to create them, because Init cannot be repeated.
func TestThePlannerCanCreateAnyGroupCountThatInitAccepts(t *testing.T) {
	for _, groups := range []uint64{shardmap.ShardsMax, groupsMax - 1} {
		r := newTestCluster()
		if err, refused := r.apply(initCommand(shardmap.ShardsMax, 1, groups)).(error); refused {
			t.Logf("%d groups: %v", groups, err)
			continue
		}
		committed := r.apply(Commit{Operations: Plan(r.state, allUp(r.state))}).(Committed)
		if err := errors.Join(committed.Refused...); err != nil || len(r.state.dataGroups()) != int(groups) {
			t.Errorf("Init accepted %d groups, but they cannot be created: %v", groups, err)
		}
	}
}
