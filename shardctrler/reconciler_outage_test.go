package shardctrler

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestANewLeaderContinuesTheWaitAfterAnOutage(t *testing.T) {
	r := settledCluster(t)
	for _, id := range []raft.NodeID{3, 4} {
		r.apply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.SetNodeState{Node: id, State: shardmap.NodeDown}}}})
	}
	n, _ := r.state.Node(4)
	for downFor, want := range map[time.Duration]time.Duration{
		-time.Hour:       topology.DownAfter,
		40 * time.Minute: 40*time.Minute + topology.DownAfter,
		24 * time.Hour:   55 * time.Minute,
	} {
		now := time.UnixMilli(n.Since).Add(downFor)
		if got := now.Sub(assumedLastHeard(r.state, n, now)); got != want {
			t.Errorf("a node that has been down for %v counts as silent for %v, want %v", downFor, got, want)
		}
	}
}

func TestOnlyTheConfigLeaderAnnouncesARepair(t *testing.T) {
	m := &shardmap.Map{Nodes: []shardmap.Node{{ID: 1}, {ID: 2}, {ID: 3}}, Groups: []shardmap.Group{{ID: raft.ConfigGroup}}}
	for leader, want := range map[uint64]int64{0: 0, 1: 100, 2: 200} {
		var reports []*flotillav1.NodeReport
		for id := uint64(1); id <= 2; id++ {
			r := &flotillav1.NodeReport{NodeId: id, Absences: []*flotillav1.Absence{{NodeId: 3, SinceMs: 1, ReplacedAtMs: 100 * int64(id)}}}
			if id == leader {
				r.Groups = []*flotillav1.GroupStatus{{Id: uint64(raft.ConfigGroup), LeaderNode: id}}
			}
			reports = append(reports, r)
		}
		if got := StatusOf(m, reports).Nodes[2]; got.DownSinceMs != 1 || got.ReplacedAtMs != want {
			t.Errorf("with the leader %d, the status has %v, want the repair at %d", leader, got, want)
		}
	}
}
