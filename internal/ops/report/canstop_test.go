package report

import (
	"fmt"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
)

func TestCanStop(t *testing.T) {
	type status = *flotillav1.ClusterStatus
	expired := &flotillav1.Vitals{CertificateExpiresMs: 1}
	// third returns the replica of group 2 on node 3.
	third := func(s status) *flotillav1.ReplicaStatus { return s.Groups[1].Replicas[2] }
	// Nodes 1 to 3 have the replicas, and node 4 has none. Each case changes the status, and then asks whether nodes 1
	// and 4 can stop. s.Nodes[i] and s.Groups[i] have the ID i+1.
	for _, test := range []struct {
		// obstacle is a part of the wanted obstacles, or "" if the nodes can stop.
		obstacle string
		change   func(status)
	}{
		{"", func(status) {}},
		{"", func(s status) { s.Nodes[0].Node.State = "down" }},
		{"", func(s status) { s.Nodes[2].Node.State = "draining" }},
		{"groups 1-3: 1 of 3 replicas would be left, which is no majority: node 1 (a) would stop, node 3 (c) is down",
			func(s status) { s.Nodes[2].Node.State = "down" }},
		{"has not caught up", func(s status) { third(s).MatchLag = 5000 }},
		{"has not caught up", func(s status) { third(s).MatchLag = -1 }},
		{"has not caught up", func(s status) { third(s).Suspect = true }},
		{"has not caught up", func(s status) {
			s.ShardsTotal = 16
			s.Groups[1].Shards = 0
			third(s).MatchLag = 5000
		}},
		{"group 1: it is about to lose its replicas on draining nodes, and then 1 of 2 replicas", func(s status) {
			s.Nodes[2].Node.State = "draining"
			s.Nodes[3].Node.State = "down"
		}},
		{"group 1: it is about to lose its replicas on draining nodes", func(s status) {
			s.Nodes[2].Node.State = "draining"
			s.Nodes[3].Node.OnProbation = true
		}},
		{"node 3 (c) is in maintenance", func(s status) { s.Nodes[2].MaintenanceUntilMs = 1 }},
		{"", func(s status) { s.Nodes[0].MaintenanceUntilMs = 1 }},
		{"is shrinking to 1 replica", func(s status) { s.Replicas = 1 }},
		{"has damaged data", func(s status) { third(s).Damaged = true }},
		{"1 of 2 replicas", func(s status) { third(s).Role = "learner" }},
		{"is not ready", func(s status) { s.Nodes[2].NotReady = []string{"a leader of group 2"} }},
		{"no disk space", func(s status) {
			s.Nodes[2].DiskTotal = 100
			s.Nodes[2].DiskReserve = 25
		}},
		{"has a problem", func(s status) { s.Nodes[2].Vitals = expired }},
		{"node 1 (a): its TLS certificate or CA expired", func(s status) { s.Nodes[0].Vitals = expired }},
		{"It might not start again", func(s status) {
			s.Nodes[0].Node.State = "draining"
			s.Nodes[0].Vitals = expired
		}},
		{"", func(s status) {
			s.Nodes[3].Node.State = "draining"
			s.Nodes[3].Vitals = expired
		}},
		{"group 1: there is no leader", func(s status) { s.Groups[0].LeaderNode = 0 }},
		{"membership is changing", func(s status) { s.Groups[1].Joint = true }},
		{"the new replica on node 4", func(s status) {
			s.Groups[1].Replicas = append(s.Groups[1].Replicas, &flotillav1.ReplicaStatus{NodeId: 4, Role: "learner"})
		}},
	} {
		s := clusterOf(3, "up", "up", "up")
		s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: 4, State: "up"}})
		test.change(s)
		if got := CanStop(s, []uint64{1, 4}, time.Now()); got.OK != (test.obstacle == "") || !strings.Contains(fmt.Sprint(got.Obstacles), test.obstacle) {
			t.Errorf("got %+v, want the obstacle %q", got, test.obstacle)
		}
	}
}

// TestADrainedNodeNeedNotStartAgain asks during an election, which is an obstacle that passes.
func TestADrainedNodeNeedNotStartAgain(t *testing.T) {
	for state, want := range map[string]int{"up": 1, "draining": 0} {
		s := clusterOf(3, "up", "up", "up")
		s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: 4, State: state}, Vitals: &flotillav1.Vitals{CertificateExpiresMs: 1}})
		s.Groups[1].LeaderNode = 0
		if got := LastingObstacles(s, 4, time.Now()); len(got) != want {
			t.Errorf("a node that is %s has the lasting obstacles %q, want %d", state, got, want)
		}
	}
}

// TestSurvivalForeseesASmallerConfigGroup drains one of five nodes, which all have a replica of the config group.
func TestSurvivalForeseesASmallerConfigGroup(t *testing.T) {
	s := clusterOf(5, "up", "up", "up", "up", "draining")
	if got := SurvivalOf(s).Failures; got != 1 {
		t.Errorf("the cluster survives %d failures, want the 1 of a config group with four voters", got)
	}
}

// Five voters of the config group survive the loss of a zone only if no zone has three.
func TestCanStopForeseesAShrinkForZones(t *testing.T) {
	for _, test := range []struct {
		nodes    string
		stopping []uint64
		isOK     bool
	}{
		{"up a,up a,up a,up b,up c", []uint64{1, 4}, false},
		{"up a,up a,up a,up b,up c", []uint64{1, 2}, true},
		{"up a,up a,up a,up b,up c", []uint64{4}, true},
		{"up a,up a,down a,up b,up c", []uint64{4}, true},
		{"up a,up a,up b,up b,up c", []uint64{1, 4}, true},
		{"up a,up a,up a,up b,up b", []uint64{1, 4}, true},
		{"up a,up b,up c,up d,up", []uint64{1, 4}, true},
		{"up,up,up,up,up", []uint64{1, 4}, true},
	} {
		s := clusterOf(5, strings.Split(test.nodes, ",")...)
		s.Replicas, s.Groups = 3, s.Groups[:1]
		if got := CanStop(s, test.stopping, time.Now()); got.OK != test.isOK {
			t.Errorf("%+v: got %+v", test, got)
		}
	}
}

func TestCanStopWarns(t *testing.T) {
	const text = "node 1 (a): the disk is full"
	s := clusterOf(3, "up", "up", "up")
	s.Health = &flotillav1.HealthFacts{Concerns: []*flotillav1.Concern{{Kind: string(concern.DiskFull), Problem: true, NodeId: 1, Text: text}}}
	if got := CanStop(s, []uint64{1}, time.Now()); !got.OK || len(got.Warnings) != 1 || got.Warnings[0] != text {
		t.Errorf("got %+v, want only the warning %q", got, text)
	}
	if got := CanStop(s, []uint64{2}, time.Now()); got.OK {
		t.Errorf("got %+v, want an obstacle, because the majority would need the node with the full disk", got)
	}
}

func TestOrdersThatLowerSurvival(t *testing.T) {
	// Zone a has two disks of 100 GiB, which share one copy of the data.
	withData := func(bytes uint64) *flotillav1.ClusterStatus {
		s := clusterOf(3, "up a", "up a", "up b", "up c")
		s.Groups[1].Size = &flotillav1.GroupSize{Bytes: bytes}
		for _, n := range s.Nodes[:2] {
			n.DiskTotal = 100 << 30
			n.StoredBytes = bytes / 2
			n.DiskFree = n.DiskTotal - n.StoredBytes
		}
		return s
	}
	for _, test := range []struct {
		status *flotillav1.ClusterStatus
		order  Order
		want   string
	}{
		{withData(80 << 30), Order{LeavingNodes: []uint64{1}}, ""},
		{withData(90 << 30), Order{LeavingNodes: []uint64{1}}, "any one zone"},
		{nil, Order{Replicas: 1}, ""},
		{clusterOf(3, "up a", "up b", "up c", "up a"), Order{LeavingNodes: []uint64{1}}, ""},
		{clusterOf(3, "up a", "up b", "up c", "up"), Order{LeavingNodes: []uint64{1}}, "any one zone"},
		{clusterOf(3, "up a", "up b", "up c", "up a", "up a"), Order{Replicas: 5}, "any one zone"},
		{clusterOf(5, "up", "up", "up", "up", "up"), Order{Replicas: 3}, "1 node failure instead of 2"},
		{clusterOf(3, "up", "up", "down"), Order{LeavingNodes: []uint64{3}}, "0 node failures instead of 1"},
	} {
		if got := test.order.LostTolerance(test.status); (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
			t.Errorf("%+v: got %q, want %q", test.order, got, test.want)
		}
	}
}
