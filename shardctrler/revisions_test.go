package shardctrler

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
)

// quietNode leads 1000 groups to which nothing happens, except what a test says.
type quietNode struct {
	Host
	Shards
	stepped []raft.GroupID // since the last call of Changes
	load    map[raft.GroupID]bool
	asked   int  // groups that were asked for moves or load
	stuck   bool // its workers answer too late
}

func (n *quietNode) Leader(raft.GroupID) (raft.Member, raft.Term, bool) {
	return raft.Member{}, 0, false
}
func (n *quietNode) Status(raft.GroupID) (GroupStatus, bool) { return GroupStatus{}, false }

func (n *quietNode) Statuses() []GroupStatus { return nil }

func (n *quietNode) Changes(all bool) (c Changes, ok bool) {
	if n.stuck {
		n.stepped = nil // a caller that has given up does not get them
		return Changes{}, false
	}
	if all {
		n.stepped = nil
		for id := range raft.GroupID(1000) {
			n.stepped = append(n.stepped, id+2)
		}
	}
	for _, id := range n.stepped {
		c.Led = append(c.Led, GroupStatus{Group: id, IsLeader: true, Leader: raft.Member{Node: 1}})
	}
	n.stepped, c.Replicas = nil, 1000
	return c, true
}

func (n *quietNode) Born(raft.GroupID) bool { return true }

func (n *quietNode) MoveReports(raft.GroupID) []*flotillav1.MoveReport {
	n.asked++
	return nil
}

func (n *quietNode) Load(id raft.GroupID, _ raft.Term, _ bool) *flotillav1.GroupLoad {
	n.asked++
	load := &flotillav1.GroupLoad{Group: uint64(id)}
	if n.load[id] {
		load.Shards = []*flotillav1.ShardLoad{{Shard: 7}}
	}
	return load
}

// TestQuietGroupsCostNothing: a node with many groups only looks at those to which something happens, and
// misses no load.
func TestQuietGroupsCostNothing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := &quietNode{load: make(map[raft.GroupID]bool)}
		c := New(Options{Shards: n, Ready: func() (bool, []string) { return true, nil }})
		c.Attach(Identity{ClusterID: "c", Node: 1}, n)
		revision := uint64(0)
		ask := func() *flotillav1.NodeReport {
			time.Sleep(time.Second)
			r, err := c.GetNodeReport(t.Context(), &flotillav1.GetNodeReportRequest{GroupsAfter: &revision, HotKeys: true})
			if err != nil {
				t.Fatal(err)
			}
			revision = r.Revision
			return r
		}
		if r := ask(); len(r.Groups) != 1000 || r.Partial {
			t.Fatalf("the first report has %d groups", len(r.Groups))
		}
		for range int(busyFor / time.Second) {
			ask()
		}
		n.asked = 0
		for range 10 {
			if r := ask(); len(r.Groups) != 0 || !r.Partial {
				t.Fatalf("nothing has changed, and a report has %d groups", len(r.Groups))
			}
		}
		if n.asked > 0 {
			t.Errorf("%d groups were asked although nothing happens", n.asked)
		}

		n.stepped, n.load[5] = []raft.GroupID{5}, true
		if r := ask(); len(r.Loads) != 1 || len(r.Groups) != 0 {
			t.Errorf("a group that gets requests: %v", r)
		}
		for range int(2 * busyFor / time.Second) {
			if r := ask(); len(r.Loads) != 1 {
				t.Fatalf("the load is not shown any more: %v", r)
			}
		}
		delete(n.load, 5)
		if r := ask(); len(r.Loads) != 0 {
			t.Errorf("the load has ended: %v", r)
		}
		n.load[6] = true // by reads that the group's leader does not notice
		shown := false
		for range int(combEvery/time.Second) + 1 {
			shown = len(ask().Loads) == 1
		}
		if !shown {
			t.Error("a load that causes no steps is never shown")
		}

		time.Sleep(revisionsKept)
		if _, err := c.GetNodeReport(t.Context(), new(flotillav1.GetNodeReportRequest)); err != nil || c.revisions.groups != nil {
			t.Error("nobody has asked for a while, and the node still has the revisions")
		}
		if r := ask(); len(r.Groups) != 1000 || r.Partial {
			t.Errorf("after the pause the report has %d groups", len(r.Groups))
		}
	})
}

// TestAStuckWorkerForgetsNothing: when the workers of a node answer again, the page has all groups again, although nothing happens to them.
func TestAStuckWorkerForgetsNothing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := new(quietNode)
		c := New(Options{Shards: n, Ready: func() (bool, []string) { return true, nil }})
		c.Attach(Identity{ClusterID: "c", Node: 1}, n)
		var has observed
		for _, stuck := range []bool{false, true, false} {
			n.stuck = stuck
			time.Sleep(time.Second)
			r, err := c.GetNodeReport(t.Context(), &flotillav1.GetNodeReportRequest{GroupsAfter: &has.revision})
			if err != nil {
				t.Fatal(err)
			}
			has.record(r, make(map[uint64]bool))
		}
		if len(has.groups) != 1000 {
			t.Errorf("the page has %d groups", len(has.groups))
		}
	})
}
