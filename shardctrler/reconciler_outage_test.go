package shardctrler

import (
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestANewLeaderContinuesTheWaitAfterAnOutage(t *testing.T) {
	r := settledCluster(t)
	for _, id := range []raft.NodeID{3, 4} {
		r.apply(t, topology.Commit{Operations: []topology.Operation{{Body: topology.SetNodeState{Node: id, State: shardmap.NodeDown}}}})
	}
	n, _ := topology.NodeOf(r.state, 4)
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
