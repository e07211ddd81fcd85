package node

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// fillShard writes incompressible values of 100 kB into the first of 16 shards. It returns the last key.
func (cl *world) fillShard(values int) (key string) {
	kv, value, random := cl.Client(), make([]byte, 100_000), rand.NewChaCha8([32]byte{})
	for i := range values {
		random.Read(value)
		key = fmt.Sprintf("{%s}%d", keyIn(0, 16), i)
		succeed(kv.Put(cl.t.Context(), key, value))(cl.t)
	}
	return key
}

// cutLogs waits until only a snapshot can bring a new replica up to date.
func (n testNode) cutLogs() {
	wait.For(n.cl.t, "the log is cut", func() bool {
		return n.stores.states.Flush() == nil && n.host.Load().Stats().LogCuts >= 2
	})
}

// drain begins to move all replicas away from a node.
func (cl *world) drain(i int) {
	change := &flotillav1.ChangeClusterRequest_DrainNode{DrainNode: cl.ID(i)}
	succeed(cl.ClusterClient(i).ChangeCluster(cl.t.Context(), &flotillav1.ChangeClusterRequest{Change: change}))(cl.t)
}

// awaitLimitedByRate waits until the status and the queue say that the rate limits the copies of the first node.
func (cl *world) awaitLimitedByRate() {
	wait.For(cl.t, "the status names the rate", func() bool {
		p := report.ProgressOf(cl.Status())
		return p != nil && slices.Equal(p.RateLimitedNodes, []uint64{cl.ID(0)}) && strings.HasSuffix(p.Text, "limited by copy-rate on 1 node")
	})
	wait.For(cl.t, "the queue names the rate", func() bool {
		queue, _ := flotillav1.NewCopiesClient(cl.Conn(0)).ListCopies(cl.t.Context(), new(flotillav1.ListCopiesRequest))
		return slices.ContainsFunc(queue.GetObstacles(), func(o *flotillav1.BalanceObstacle) bool {
			return strings.HasPrefix(o.Text, "copies are limited by copy-rate on node 1")
		})
	})
}

func TestTheCopyRateChangesForAMoveUnderWay(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		n := cl.createClusterAs(1, cluster.Shape{Groups: 2})[0]
		shard, sourceGroup := cl.Locate(cl.fillShard(10))
		n.setCopyRates(0, 1000)
		// The groups are 2 and 3, so this names the other one.
		move := &flotillav1.MoveShardRequest{Shard: shard, ToGroup: 5 - sourceGroup}
		response := succeed(cl.ClusterClient(0).MoveShard(t.Context(), move))(t)
		time.Sleep(5 * time.Second)
		if cl.Map().Shards[shard].Group != sourceGroup {
			t.Fatal("the shard has moved faster than the rate allows")
		}
		cl.awaitLimitedByRate()
		n.setCopyRates(0, 0) // Restore the default rate.
		began := time.Now()
		if m := cl.WaitMove(response.MoveId); m.Phase != "done" || time.Since(began) > 2*time.Second {
			t.Errorf("%v after the rate was lifted, the move is %v", time.Since(began), m)
		}
	})
}

func TestTheCopyRateChangesForASnapshotUnderWay(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		first := cl.createClusterAs(1, cluster.Shape{Groups: 1})[0]
		cl.fillShard(10)
		first.cutLogs()
		second := cl.add()
		cl.Settle()
		first.setCopyRates(0, 1000)
		cl.drain(0)
		time.Sleep(10 * time.Second)
		hasArrived := func() bool { return second.transport.Stats().SnapshotBytesReceived >= 1_000_000 }
		if hasArrived() {
			t.Fatal("the snapshot has arrived faster than the rate allows")
		}
		cl.awaitLimitedByRate()
		first.setCopyRates(0, 0) // Restore the default rate.
		time.Sleep(time.Second)
		if !hasArrived() {
			t.Error("the snapshot has not arrived a second after the rate was lifted")
		}
	})
}

func TestASnapshotReportsItsSizeOnTheDisk(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		first := cl.createClusterAs(1, cluster.Shape{Groups: 1})[0]
		kv := cl.Client()
		for i := range 30 {
			succeed(kv.Put(t.Context(), fmt.Sprint("key", i), make([]byte, 100_000)))(t)
		}
		first.cutLogs()
		cl.add()
		cl.Settle()
		first.setCopyRates(0, 100_000)
		cl.drain(0)
		var snapshots []*flotillav1.SnapshotProgress
		wait.For(t, "a part of the snapshot has arrived", func() bool {
			snapshots = succeed(cl.ClusterClient(1).GetNodeReport(t.Context(), new(flotillav1.GetNodeReportRequest)))(t).Snapshots
			return len(snapshots) == 1 && snapshots[0].ReceivedBytes > 1_000_000
		})
		if s := snapshots[0]; s.WrittenBytes == 0 || s.WrittenBytes > s.ReceivedBytes/4 {
			t.Errorf("%d bytes of zeros take %d bytes on the disk", s.ReceivedBytes, s.WrittenBytes)
		}
	})
}
