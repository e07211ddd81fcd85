package topology_test

import (
	"errors"
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Removed nodes do not count toward nodesMax. After years of replacing machines, a cluster still accepts new nodes, and
// still refuses the removed ones.
func TestNodesThatWereRemovedDoNotCount(t *testing.T) {
	r := topologytest.NewCluster()
	r.Apply(topologytest.InitCommand(16 /* shards */, 1 /* replicas */, 1 /* groups */))
	join := func(name string) raft.NodeID {
		answer := r.Apply(topology.Register{Registration: topologytest.RegistrationOf(name)})
		registered, ok := answer.(topology.Registered)
		if !ok {
			t.Fatalf("a new node is refused, although the cluster has room: %v", answer)
		}
		return registered.Node
	}
	first := join("first")
	r.Apply(topology.RemoveNode{Node: first})
	for id := first + 1; len(r.State.Nodes) < topology.NodesMax; id++ {
		r.State.Nodes = append(r.State.Nodes, topology.Node{ID: id, Registration: topologytest.RegistrationOf(fmt.Sprint("n", id)), State: shardmap.NodeRemoved})
		r.State.LastNode = id
	}
	last := join("last")
	r.Apply(topology.RemoveNode{Node: last})
	join("one more")
	for name, id := range map[string]raft.NodeID{"first": first, "last": last} {
		result := r.Apply(topology.Register{ClusterID: "cluster", Node: id, Registration: topologytest.RegistrationOf(name)})
		if err, _ := result.(error); !errors.Is(err, topology.ErrNodeRemoved) && !errors.Is(err, topology.ErrUnknownNode) {
			t.Errorf("the %s node that was removed is back: %v", name, result)
		}
	}
	if len(r.State.Nodes) > topology.NodesMax {
		t.Errorf("%d nodes are kept, want at most nodesMax", len(r.State.Nodes))
	}
}

// If Init accepts a number of groups, the planner must be able to create them, because Init cannot be repeated.
func TestThePlannerCanCreateAnyGroupCountThatInitAccepts(t *testing.T) {
	for _, groups := range []uint64{shardmap.ShardsMax, topology.GroupsMax - 1} {
		r := topologytest.NewCluster()
		if err, refused := r.Apply(topologytest.InitCommand(shardmap.ShardsMax, 1, groups)).(error); refused {
			t.Logf("%d groups: %v", groups, err)
			continue
		}
		committed := r.Apply(topology.Commit{Operations: planner.Plan(r.State, topologytest.AllUp(r.State))}).(topology.Committed)
		if err := errors.Join(committed.Refused...); err != nil || len(r.State.DataGroups()) != int(groups) {
			t.Errorf("Init accepted %d groups, but they cannot be created: %v", groups, err)
		}
	}
}
