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
	if got := NextFailureText(s, 1); !strings.Contains(got, "can stop group 2: node 3 (c)") {
		t.Errorf("with node 2 in maintenance: %s", got)
	}
}
