package node

import (
	"io"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/transport"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestSlowSnapshotsForNewReplicasLeaveAPlaceForAnother lets the planner give a node as many new replicas as it allows.
// A further snapshot, such as one for a voter, must still get past the transport.
func TestSlowSnapshotsForNewReplicasLeaveAPlaceForAnother(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		first := cl.createClusterAs(1, cluster.Shape{Shards: 4, Groups: 4})[0]
		kv := cl.Client()
		for shard := range shardmap.ShardID(4) {
			succeed(kv.Put(t.Context(), keyIn(shard, 4), make([]byte, 1<<20)))(t)
		}
		first.cutLogs()
		second := cl.add()
		cl.Settle()
		first.setCopyRates(0, 1000)
		cl.drain(0)
		wait.For(t, "two snapshots are being received", func() bool { return second.transport.Stats().SnapshotsTakenIn == 2 })
		member := raft.Member{Replica: 1, Node: first.id()}
		header := transport.SnapshotHeader{Group: 99, From: 1, To: 2, Term: 1,
			Mark: raft.SnapshotMark{Index: 1, Term: 1, Membership: raft.Membership{Epoch: 1, Voters: []raft.Member{member}}}}
		err := first.transport.SendSnapshot(t.Context(), second.id(), header, func() ([]byte, error) { return nil, io.EOF })
		if err == nil || !strings.Contains(err.Error(), multiraft.ErrNoGroup.Error()) {
			t.Errorf("the third snapshot got %v, want the answer of the host that it has no such group", err)
		}
	})
}
