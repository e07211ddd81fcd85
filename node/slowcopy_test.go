package node

import (
	"fmt"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestASlowCopyEndsAtItsFirstAttempt(t *testing.T) {
	copySlowly(t, 100 /* seconds */, true /* isLogCut */)
}

// The leader still has all entries, but copy-rate would not limit them.
func TestANewReplicaGetsASnapshotInsteadOfALongLog(t *testing.T) {
	copySlowly(t, 20 /* seconds */, false /* isLogCut */)
}

// A follower catches up over a slow link. The entries share their connection with the pings, and each entry takes
// seconds to send.
func TestASlowCopyFromTheLogEnds(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createClusterAs(3, cluster.Shape{Groups: 1})
		leader := nodes[cl.Leader(2)]
		follower := nodes[(leader.index+1)%3]
		cl.Net.SetRateLimit(cl.Nodes[leader.index].Host, cl.Nodes[follower.index].Host, 50_000)
		countDowns := func() uint64 { return leader.transport.Stats().PeerDowns + follower.transport.Stats().PeerDowns }
		began, downsBefore := time.Now(), countDowns()
		cl.fillShard(10)
		written, _ := leader.host.Load().Status(2)
		wait.Within(t, 40*time.Second, func() error {
			time.Sleep(time.Second)
			if s, _ := follower.host.Load().Status(2); s.Last < written.Last {
				return fmt.Errorf("the follower has %d of %d entries", s.Last, written.Last)
			}
			return nil
		})
		if downs := countDowns() - downsBefore; downs > 0 {
			t.Errorf("the nodes considered each other down %d times", downs)
		}
		if took := time.Since(began); took < 15*time.Second || follower.host.Load().Stats().SnapshotsInstalled > 0 {
			t.Errorf("the copy took only %v, or was a snapshot", took)
		}
	})
}

// copySlowly moves a group to another node while clients write to it. The link is so slow
// that the copy takes the given number of seconds.
func copySlowly(t *testing.T, seconds time.Duration, isLogCut bool) {
	inWorld(t, func(t *testing.T, cl *world) {
		first := cl.createClusterAs(1, cluster.Shape{Groups: 1})[0]
		kv := cl.Client()
		fill := func() { cl.fillShard(int(seconds) / 2) }
		if isLogCut {
			fill()
			first.cutLogs()
		}
		second := cl.add()
		cl.Settle()
		if !isLogCut {
			fill()
		}
		cl.Net.SetRateLimit(cl.Nodes[0].Host, cl.Nodes[1].Host, 50_000)
		began := time.Now()
		cl.drain(0)
		target := cl.ID(1)
		wait.Within(t, 2*seconds*time.Second, func() error {
			time.Sleep(time.Second)
			if _, err := kv.Incr(t.Context(), "counter", 1); err != nil {
				return wait.Permanent(err)
			}
			members := cl.Map().Groups[1].Members
			if slices.ContainsFunc(members, func(m *flotillav1.GroupMember) bool { return m.ReplicaId > 2 }) {
				return wait.Permanent(fmt.Errorf("the copy was begun again after %v: %v", time.Since(began), members))
			}
			if len(members) != 1 || members[0].NodeId != target {
				return fmt.Errorf("the group has the members %v", members)
			}
			return nil
		})
		if downs := first.transport.Stats().PeerDowns + second.transport.Stats().PeerDowns; downs > 0 {
			t.Errorf("the nodes considered each other down %d times", downs)
		}
		if second.host.Load().Stats().SnapshotsInstalled == 0 {
			t.Error("no snapshot was installed")
		}
		if took := time.Since(began); took < seconds*time.Second {
			t.Errorf("the copy took only %v, which is too fast for this test", took)
		}
	})
}

// Each part of the shard's copy takes longer than the initial timeout of a pull, and clients write
// all the time.
func TestAShardMovesOverASlowLink(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		cl.createClusterAs(2, cluster.Shape{Groups: 2, Replicas: 1})
		const values, rate = 9, 50_000
		key, kv := cl.fillShard(values), cl.Client()
		shard, sourceGroup := cl.Locate(key)
		source := cl.Leader(sourceGroup)
		cl.Net.SetRateLimit(cl.Nodes[source].Host, cl.Nodes[1-source].Host, rate)
		// The groups are 2 and 3, so this names the other one.
		move := &flotillav1.MoveShardRequest{Shard: shard, ToGroup: 5 - sourceGroup}
		succeed(cl.ClusterClient(0).MoveShard(t.Context(), move))(t)
		for range 2 * values * 100_000 / rate {
			time.Sleep(time.Second)
			succeed(kv.Incr(t.Context(), key+"counter", 1))(t)
			if uint64(cl.Node(0).ctrl.Maps().Current().Shards[shard].Group) != sourceGroup {
				return
			}
		}
		t.Error("the shard has not moved in twice the time that its bytes take")
	})
}
