package shardctrler

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// testCluster applies commands to a state, one per log entry.
type testCluster struct {
	state *topology.State
	index raft.Index
}

func (r *testCluster) apply(t testing.TB, c topology.Command) any {
	t.Helper()
	r.index++
	answers := make([]any, 1)
	next, err := r.state.ApplyEntry(discardRecords{}, r.index, int64(r.index)*1000, [][]byte{topology.EncodeCommand(c)}, answers)
	if err != nil {
		t.Fatal(err)
	}
	r.state = next
	if err, refused := answers[0].(error); refused {
		t.Fatalf("%+v was refused: %v", c, err)
	}
	return answers[0]
}

// newTestCluster returns a cluster with the given number of nodes, and no data groups yet.
func newTestCluster(t testing.TB, nodes, shards, replicas, groups int) *testCluster {
	t.Helper()
	r := &testCluster{state: new(topology.State)}
	node := func(i int) topology.Registration {
		name := string(rune('a' + i))
		return topology.Registration{RandomID: "random-" + name, Name: name, Addr: name + ":7000"}
	}
	r.apply(t, topology.Init{ClusterID: "cluster", Shards: uint64(shards), Replicas: uint64(replicas), Groups: uint64(groups), First: node(0), Level: protocol.Serving})
	for i := 1; i < nodes; i++ {
		r.apply(t, topology.Register{Registration: node(i), Highest: protocol.Serving})
	}
	return r
}

// allUp returns an observation in which all nodes are up and every group matches the state.
func allUp(s *topology.State) topology.Observed {
	var o topology.Observed
	for _, n := range s.Nodes {
		o.Nodes = append(o.Nodes, topology.ObservedNode{ID: n.ID, Alive: true, Ready: true, Cores: 1})
	}
	for _, g := range s.Groups {
		observed := topology.ObservedGroup{ID: g.ID, Epoch: g.Epoch, Term: 1, Leader: max(g.Preferred, 1)}
		for _, m := range g.Members {
			observed.Members = append(observed.Members, topology.ObservedMember{Member: m})
		}
		o.Groups = append(o.Groups, observed)
	}
	return o
}

// settledCluster returns a cluster of four nodes and four data groups in which nothing is left to plan.
func settledCluster(t testing.TB) *testCluster {
	t.Helper()
	r := newTestCluster(t, 4 /* nodes */, 512 /* shards */, 3 /* replicas */, 4 /* groups */)
	for range 10 {
		planned := planner.Plan(r.state, allUp(r.state))
		if len(planned) == 0 {
			return r
		}
		r.apply(t, topology.Commit{Operations: planned})
		for _, o := range r.state.Operations {
			if c, isChange := o.Body.(topology.ChangeMembership); isChange {
				r.apply(t, topology.Observe{Group: c.Group, Epoch: c.Epoch + 1, Members: c.Members})
			} else {
				r.apply(t, topology.Finish{Operation: o.ID, Done: true})
			}
		}
	}
	t.Fatal("the plan does not come to an end")
	return nil
}
