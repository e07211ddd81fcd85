package report

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestTheNextFailureDuringMaintenance(t *testing.T) {
	g := &flotillav1.GroupStatus{Id: 2, LeaderNode: 5}
	s := &flotillav1.ClusterStatus{Groups: []*flotillav1.GroupStatus{g}}
	for i, name := range "abcde" {
		s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: uint64(i + 1), Name: string(name), State: "up"}})
		g.Replicas = append(g.Replicas, &flotillav1.ReplicaStatus{NodeId: uint64(i + 1)})
	}
	if got := NextFailureText(s, 1); !strings.Contains(got, "every group survives") {
		t.Errorf("with four other voters: %s", got)
	}
	s.Nodes[1].MaintenanceUntilMs = 1
	if got := NextFailureText(s, 1); !strings.Contains(got, "can stop group 2: node 3 (c), node 4 (d) and node 5 (e) must stay up") {
		t.Errorf("with node 2 in maintenance: %s", got)
	}
	s.Nodes[2].Node.State = "down"
	if got := NextFailureText(s, 1); !strings.Contains(got, "group 2 has no healthy majority") || strings.Contains(got, "one more failure") {
		t.Errorf("with node 3 down too: %s", got)
	}
}

func TestAdviceBeforeARecovery(t *testing.T) {
	g := &flotillav1.GroupStatus{Id: 2}
	s := &flotillav1.ClusterStatus{Groups: []*flotillav1.GroupStatus{g}}
	for i, name := range "abcde" {
		s.Nodes = append(s.Nodes, &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: uint64(i + 1), Name: string(name)}})
		g.Replicas = append(g.Replicas, &flotillav1.ReplicaStatus{NodeId: uint64(i + 1)})
	}
	recovery := &flotillav1.Recovery{Group: 2, Replicas: []*flotillav1.LocalReplica{{NodeId: 1}}, LostNodes: []uint64{2, 3, 4, 5}}
	for i, want := range []string{
		"",
		"node 2 (b) is only in maintenance: start it first; group 2 may still need a recovery, but may lose less",
		"node 2 (b) and node 3 (c) are only in maintenance: start them instead, and group 2 has its majority again and loses nothing",
	} {
		s.Nodes[i].MaintenanceUntilMs = 1
		if got := RecoveryAdvice(s, recovery); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
	recovery.Replicas[0].Suspect = true
	if got := RecoveryAdvice(s, recovery); !strings.Contains(got, "may still need") {
		t.Errorf("with a damaged log: %s", got)
	}
}
