package planner

import (
	"fmt"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// TestCanStopForeseesThePlanner drains nodes, and asks before each plan which nodes can stop. The config group must keep
// a majority without them after that plan.
func TestCanStopForeseesThePlanner(t *testing.T) {
	for _, zones := range []string{"aaaaa", "aaaaaa", "abcab", "abcaba", "abcabc", "abcabaa"} {
		for _, drained := range smallSetsOf(len(zones)) {
			f := newFleet(t, topology.Init{Shards: 4, Replicas: 3, Groups: 1}, mb, machines(len(zones), zones, 4, 200*gb))
			for _, id := range drained {
				f.mustOrder(topology.DrainNode{Node: raft.NodeID(id)})
			}
			for before := f.configStatus(); f.step(); before = f.configStatus() {
				voters := slices.DeleteFunc(f.configStatus().Groups[0].Replicas, func(r *flotillav1.ReplicaStatus) bool { return r.Role == "learner" })
				for _, stopping := range smallSetsOf(len(zones)) {
					left := slices.DeleteFunc(slices.Clone(voters), func(r *flotillav1.ReplicaStatus) bool { return slices.Contains(stopping, r.NodeId) })
					if len(left) <= len(voters)/2 && report.CanStop(before, stopping, time.Now()).OK {
						t.Fatalf("zones %s, drained %v: nodes %v may stop in %v, but the voters become %v", zones, drained, stopping, before.Groups[0], voters)
					}
				}
			}
		}
	}
}

// smallSetsOf returns all sets of one or two of the nodes from 1 to n.
func smallSetsOf(n int) (sets [][]uint64) {
	for a := range uint64(n) {
		sets = append(sets, []uint64{a + 1})
		for b := range a {
			sets = append(sets, []uint64{b + 1, a + 1})
		}
	}
	return sets
}

// configStatus returns a status with the nodes and the config group, whose replicas have all caught up.
func (f *fleet) configStatus() *flotillav1.ClusterStatus {
	g := &flotillav1.GroupStatus{Id: uint64(raft.ConfigGroup), LeaderNode: uint64(f.observe().Groups[0].Leader)}
	for _, m := range f.state.Groups[0].Members {
		g.Replicas = append(g.Replicas, &flotillav1.ReplicaStatus{NodeId: uint64(m.Node), Role: topology.Choose(m.Learner, "learner", "follower")})
	}
	s := &flotillav1.ClusterStatus{Replicas: uint32(f.state.Policy.Replicas), Groups: []*flotillav1.GroupStatus{g}}
	for _, n := range f.state.Nodes {
		s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: uint64(n.ID), Zone: n.Zone, State: fmt.Sprint(n.State)}})
	}
	return s
}
