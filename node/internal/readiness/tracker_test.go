package readiness

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// TestLeaderless checks when a group counts as having no leader at all. A node that merely
// does not know the leader yet, as after a restart, is not ready.
func TestLeaderless(t *testing.T) {
	// The cluster has the nodes 1 to 4. The group under test is group 3, with replicas on the nodes 1 to 3.
	const leader = 2
	for name, test := range map[string]struct {
		// leader is the node that leads group 3. In all three node fields, 0 means none.
		leader uint64
		// silent is a node that does not report which groups it leads.
		silent raft.NodeID
		down   raft.NodeID
		want   bool
	}{
		"another node leads":           {leader: leader},
		"nobody leads":                 {want: true},
		"a node is down":               {silent: 3, down: 3, want: true},
		"a live node does not respond": {silent: 3},
		"a silent node has no replica": {silent: 4, want: true},
	} {
		s := &flotillav1.ClusterStatus{Groups: []*flotillav1.GroupStatus{{Id: 2, LeaderNode: leader}, {Id: 3, LeaderNode: test.leader}}}
		for id := range uint64(4) {
			node := &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: id + 1}}
			if raft.NodeID(id+1) == test.silent {
				node.Leaders = -1
			}
			s.Nodes = append(s.Nodes, node)
			if id < 3 {
				s.Groups[1].Replicas = append(s.Groups[1].Replicas, &flotillav1.ReplicaStatus{NodeId: id + 1})
			}
		}
		if got := isLeaderless(s, 3, func(id raft.NodeID) bool { return id != test.down }); got != test.want {
			t.Errorf("%s: %v, want %v", name, got, test.want)
		}
	}
	if isLeaderless(nil, 3, func(raft.NodeID) bool { return true }) {
		t.Error("without a status no group may be left out")
	}
}
