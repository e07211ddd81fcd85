package report

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/raft"
)

// The idle time of all copies also grows while a large group is compared, or while copies wait for a maintenance.
func TestIdleCopiesAreJudgedOnlyForAnOlderLeader(t *testing.T) {
	for leader, want := range map[uint64]int{1: 1, 2: 0} {
		s := &flotillav1.ClusterStatus{
			Nodes: []*flotillav1.NodeStatus{
				{Node: &flotillav1.Node{Id: 1, State: "up"}, Protocol: protocol.Level7},
				{Node: &flotillav1.Node{Id: 2, State: "up"}, Protocol: protocol.Level8},
			},
			Groups:   []*flotillav1.GroupStatus{{Id: uint64(raft.ConfigGroup), LeaderNode: leader}},
			Progress: &flotillav1.CopyProgress{ReplicasLeft: 1, IdleMs: stalledAfter.Milliseconds()},
		}
		if got := Judge(s, time.Now()).ConcernsOfKind(concern.Stalled); len(got) != want {
			t.Errorf("with node %d as the leader, got the warnings %v, want %d", leader, got, want)
		}
	}
}
