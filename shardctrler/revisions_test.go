package shardctrler

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
)

// quietNode leads 1000 groups that are idle unless a test changes them.
type quietNode struct {
	// The embedded node is zero. It only supplies the methods that these tests do not need.
	fakeNode
	// active lists the groups that were active since the last call of Changes.
	active  []raft.GroupID
	hasLoad map[raft.GroupID]bool
	// calls counts the calls of MoveReports and Load.
	calls int
	// stuck makes Changes fail, as if the workers responded too late.
	stuck bool
	sizes map[raft.GroupID]*flotillav1.GroupSize
}

func (n *quietNode) Size(id raft.GroupID) *flotillav1.GroupSize { return n.sizes[id] }

func (n *quietNode) Leader(raft.GroupID) (raft.Member, raft.Term, bool) {
	return raft.Member{}, 0, false
}
func (n *quietNode) Status(raft.GroupID) (GroupStatus, bool) { return GroupStatus{}, false }

func (n *quietNode) Statuses() []GroupStatus { return nil }

func (n *quietNode) Changes(all bool) (c Changes, ok bool) {
	if n.stuck {
		// The changes are lost, because the caller has given up.
		n.active = nil
		return Changes{}, false
	}
	if all {
		n.active = nil
		for id := range raft.GroupID(1000) {
			n.active = append(n.active, id+2)
		}
	}
	for _, id := range n.active {
		c.Led = append(c.Led, GroupStatus{Group: id, IsLeader: true, Leader: raft.Member{Node: 1}})
	}
	n.active, c.Replicas = nil, 1000
	return c, true
}

func (n *quietNode) Born(raft.GroupID) bool { return true }

func (n *quietNode) GroupLevel(raft.GroupID) uint32 { return protocol.Highest }

func (n *quietNode) TxnWaits(raft.GroupID) []*flotillav1.TxnWait { return nil }

func (n *quietNode) MoveReports(raft.GroupID) []*flotillav1.MoveReport {
	n.calls++
	return nil
}

func (n *quietNode) Load(id raft.GroupID, _ raft.Term, _ bool) *flotillav1.GroupLoad {
	n.calls++
	load := &flotillav1.GroupLoad{Group: uint64(id)}
	if n.hasLoad[id] {
		load.Shards = []*flotillav1.ShardLoad{{Shard: 7}}
	}
	return load
}

// A node with many groups examines only the active ones, and still misses no load.
func TestQuietGroupsCostNothing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := &quietNode{hasLoad: make(map[raft.GroupID]bool)}
		c := New(Options{Home: n, Shards: n})
		c.Attach(Identity{ClusterID: "c", Node: 1}, n)
		revision := uint64(0)
		nextReport := func() *flotillav1.NodeReport {
			time.Sleep(time.Second)
			r, err := c.GetNodeReport(t.Context(), &flotillav1.GetNodeReportRequest{GroupsAfter: &revision, HotKeys: true})
			if err != nil {
				t.Fatal(err)
			}
			revision = r.Revision
			return r
		}
		if r := nextReport(); len(r.Groups) != 1000 || r.Partial {
			t.Fatalf("the first report has %d groups, want all 1000", len(r.Groups))
		}
		for range int(busyFor / time.Second) {
			nextReport()
		}
		n.calls = 0
		for range 10 {
			if r := nextReport(); len(r.Groups) != 0 || !r.Partial {
				t.Fatalf("nothing has changed, and a report has %d groups", len(r.Groups))
			}
		}
		if n.calls > 0 {
			t.Errorf("%d groups were asked although nothing happens", n.calls)
		}

		n.active, n.hasLoad[5] = []raft.GroupID{5}, true
		if r := nextReport(); len(r.Loads) != 1 || len(r.Groups) != 0 {
			t.Errorf("after a group has got requests, the report is %v, want one load and no changed group", r)
		}
		for range int(2 * busyFor / time.Second) {
			if r := nextReport(); len(r.Loads) != 1 {
				t.Fatalf("the load is not shown any more: %v", r)
			}
		}
		delete(n.hasLoad, 5)
		if r := nextReport(); len(r.Loads) != 0 {
			t.Errorf("after the load has ended, the report is %v, want no load", r)
		}
		// This load comes from stale reads, which cause no Raft activity in the group.
		n.hasLoad[6] = true
		shown := false
		for range int(fullScanEvery/time.Second) + 1 {
			shown = len(nextReport().Loads) == 1
		}
		if !shown {
			t.Error("a load that causes no Raft activity is never shown")
		}

		time.Sleep(revisionsRetention)
		if _, err := c.GetNodeReport(t.Context(), new(flotillav1.GetNodeReportRequest)); err != nil || c.revisions.groups != nil {
			t.Error("nobody has asked for a while, and the node still has the revisions")
		}
		if r := nextReport(); len(r.Groups) != 1000 || r.Partial {
			t.Errorf("after the pause the report has %d groups", len(r.Groups))
		}
	})
}

// When a node's workers respond again, the observer gets all groups back, even though they are idle.
func TestAStuckWorkerForgetsNothing(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := new(quietNode)
		c := New(Options{Home: n, Shards: n})
		c.Attach(Identity{ClusterID: "c", Node: 1}, n)
		var observer nodeGroups
		for _, stuck := range []bool{false, true, false} {
			n.stuck = stuck
			time.Sleep(time.Second)
			r, err := c.GetNodeReport(t.Context(), &flotillav1.GetNodeReportRequest{GroupsAfter: &observer.revision})
			if err != nil {
				t.Fatal(err)
			}
			observer.record(r, make(map[uint64]bool))
		}
		if len(observer.groups) != 1000 {
			t.Errorf("the observer has %d groups, want 1000", len(observer.groups))
		}
	})
}

// A compaction changes the size of a group long after its last write.
func TestTheSizeOfAnIdleGroupIsCurrent(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		n := &quietNode{sizes: make(map[raft.GroupID]*flotillav1.GroupSize)}
		c := New(Options{Home: n, Shards: n})
		c.Attach(Identity{ClusterID: "c", Node: 1}, n)
		var observer nodeGroups
		for _, want := range []uint64{2000, 2000, 2000, 1000} {
			n.sizes[5] = &flotillav1.GroupSize{Bytes: want}
			time.Sleep(busyFor)
			r, err := c.GetNodeReport(t.Context(), &flotillav1.GetNodeReportRequest{GroupsAfter: &observer.revision})
			if err != nil {
				t.Fatal(err)
			}
			observer.record(r, make(map[uint64]bool))
			if got := observer.groups[5].Size.Bytes; got != want {
				t.Errorf("the observer knows of %d bytes, want %d", got, want)
			}
		}
	})
}

func TestAStatusDiffersIfOnlyAnOutgoingVoterHasChanged(t *testing.T) {
	withOutgoing := func(voter *flotillav1.ReplicaStatus) *flotillav1.GroupStatus {
		return &flotillav1.GroupStatus{Id: 2, Joint: true, Outgoing: []*flotillav1.ReplicaStatus{voter}}
	}
	healthy := withOutgoing(&flotillav1.ReplicaStatus{ReplicaId: 1})
	if !sameStatus(healthy, withOutgoing(&flotillav1.ReplicaStatus{ReplicaId: 1})) {
		t.Error("two equal statuses count as different")
	}
	for change, voter := range map[string]*flotillav1.ReplicaStatus{
		"lags":       {ReplicaId: 1, MatchLag: 500},
		"is suspect": {ReplicaId: 1, Suspect: true},
		"is damaged": {ReplicaId: 1, Damaged: true},
	} {
		if sameStatus(healthy, withOutgoing(voter)) {
			t.Errorf("the status counts as unchanged although an outgoing voter %s", change)
		}
	}
}
