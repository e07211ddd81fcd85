package node

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// A restarted node is ready only when it has applied what was committed while it was away, so that
// the next node of a rolling restart may be stopped.
func TestReadyMeansCaughtUp(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		nodes[2].stop()
		c := nodes[0].client()
		value := bytes.Repeat([]byte("v"), 256<<10)
		for i := range 100 {
			if _, err := c.Put(t.Context(), fmt.Sprint("key-", i), value); err != nil {
				t.Fatal(err)
			}
		}
		committed := make(map[raft.GroupID]raft.Index)
		for _, status := range nodes[0].host.Load().Statuses() {
			committed[status.Key.Group] = status.Commit
		}
		if len(committed) != 5 {
			t.Fatalf("node 1 has replicas of %d groups, want 5", len(committed))
		}
		// With this delay, catching up spans many readiness checks.
		cl.SetDelay(50 * time.Millisecond)
		restarted := cl.start(2)
		cl.WaitReady(2)
		for group, index := range committed {
			if status, _ := restarted.host.Load().Status(group); status.Applied < index {
				t.Errorf("the node is ready, but its replica of group %d has applied %d of %d entries", group, status.Applied, index)
			}
		}
	})
}

// A node stays ready and serves while it receives a replica, and is ready again if it restarts meanwhile.
func TestALearnerLeavesItsNodeReady(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		first := cl.createClusterAs(1, cluster.Shape{Groups: 1})[0]
		key := cl.fillShard(10)
		first.cutLogs()
		second := cl.add()
		cl.Settle()
		cl.Net.SetRateLimit(cl.Nodes[0].Host, cl.Nodes[1].Host, 50_000)
		cl.drain(0)
		servesDuringCopy := func(n testNode) {
			t.Helper()
			for range 30 {
				time.Sleep(100 * time.Millisecond)
				if status, body := n.get("/readyz"); status != http.StatusOK {
					t.Fatalf("/readyz returns %d during the copy, want 200: %s", status, body)
				}
			}
			succeed(n.redis().Incr(t.Context(), key+"counter").Result())(t)
			if members := cl.Map().Groups[1].Members; !slices.ContainsFunc(members, (*flotillav1.GroupMember).GetLearner) {
				t.Fatalf("the node was ready only after the copy: %v", members)
			}
		}
		servesDuringCopy(second)
		if report := succeed(second.ctrl.GetNodeReport(t.Context(), new(flotillav1.GetNodeReportRequest)))(t); len(report.WaitingFor) == 0 {
			t.Error("the node's report does not mention the copy")
		}
		second.stop()
		second = cl.start(1)
		cl.WaitReady(1)
		servesDuringCopy(second)
	})
}

func TestANewGroupLeavesItsNodesReady(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createClusterAs(3, cluster.Shape{Groups: 1})
		cl.SetDelay(20 * time.Millisecond)
		add := &flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_AddGroups{AddGroups: 1}}
		added := raft.GroupID(succeed(cl.ClusterClient(0).ChangeCluster(t.Context(), add))(t).Groups[0])
		wait.For(t, "the new group starts", func() bool {
			for _, n := range nodes {
				if waiting := n.WaitingFor(); len(waiting) > 0 {
					t.Fatalf("node %d waits for %q", n.id(), waiting)
				}
			}
			return nodes[0].kv.Born(added)
		})
	})
}
