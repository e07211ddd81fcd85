package report

import (
	"maps"
	"slices"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestDrainTexts(t *testing.T) {
	s := &flotillav1.ClusterStatus{Groups: []*flotillav1.GroupStatus{{Replicas: []*flotillav1.ReplicaStatus{{NodeId: 1}, {NodeId: 2}}}}}
	for i, state := range []string{"up", "draining", "draining"} {
		s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: uint64(i + 1), Name: "abc"[i : i+1], State: state}})
	}
	for suffix, holds := range map[string]*flotillav1.CopyHolds{
		"": nil,
		": the drain waits until moves are resumed":                   {Pause: new(flotillav1.HoldPeriod)},
		": drains ordered before the cancellation wait until it ends": {Cancellation: new(flotillav1.HoldPeriod)},
	} {
		s.Holds = holds
		want := []string{"node 2 (b) is being drained, with 1 replica left" + suffix, "node 3 (c) is drained, and may be stopped and removed"}
		if got := DrainTexts(s); !slices.Equal(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestNodesOfUnknownSize(t *testing.T) {
	s := &flotillav1.ClusterStatus{Groups: []*flotillav1.GroupStatus{
		{Id: 1, Replicas: []*flotillav1.ReplicaStatus{{NodeId: 1}}},
		{Id: 2, Shards: 1, Replicas: []*flotillav1.ReplicaStatus{{NodeId: 1}, {NodeId: 2}}, Size: new(flotillav1.GroupSize)},
		{Id: 3, Shards: 1, Replicas: []*flotillav1.ReplicaStatus{{NodeId: 2}}},
	}}
	if got := NodesOfUnknownSize(s); !maps.Equal(got, map[uint64]bool{2: true}) {
		t.Errorf("got %v, want only node 2", got)
	}
}
