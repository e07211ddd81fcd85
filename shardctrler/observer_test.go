package shardctrler

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
)

// The status that an Observer builds from changes equals the status from full reports.
func TestObserverSeesTheSame(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		nodes := []*fakeNode{f.add("a", ""), f.add("b", ""), f.add("c", "")}
		mustInit(t, nodes[0], initRequest(16 /* shards */, 3 /* replicas */, 8 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 8 /* groups */, 16 /* shards */, 3 /* voters */)
		o := nodes[2].controller().Observe()
		var last *flotillav1.ClusterStatus
		checkSame := func(when string) {
			t.Helper()
			// Wait until all cached results have expired.
			time.Sleep(readyPauseMax)
			got, err := o.GetStatus(t.Context(), new(flotillav1.GetStatusRequest))
			if err != nil {
				t.Fatal(err)
			}
			want, err := nodes[2].controller().GetStatus(t.Context(), new(flotillav1.GetStatusRequest))
			if err != nil {
				t.Fatal(err)
			}
			if !proto.Equal(got, want) {
				t.Fatalf("%s the observer sees\n%v\ninstead of\n%v", when, got, want)
			}
			last = got
		}
		checkSame("at first")
		before := last.Groups
		checkSame("again")
		if &before[0] != &last.Groups[0] {
			t.Error("nothing has changed, and there is a new list")
		}
		if err := nodes[0].Transfer(3, raft.ReplicaID(1+f.leaderOf(3)%3)); err != nil {
			t.Fatal(err)
		}
		checkSame("after a transfer")
		changed := 0
		for i, g := range last.Groups {
			if g != before[i] {
				changed++
			}
		}
		if changed != 1 {
			t.Errorf("got %d changed groups after a transfer, want 1", changed)
		}
		targetGroup := last.Groups[slices.IndexFunc(last.Groups, func(g *flotillav1.GroupStatus) bool {
			return g.Id > 1 && g.Id != uint64(nodes[0].controller().Maps().Current().Shards[3].Group)
		})].Id
		if _, err := nodes[0].controller().MoveShard(t.Context(), &flotillav1.MoveShardRequest{Shard: 3, ToGroup: targetGroup}); err != nil {
			t.Fatal(err)
		}
		checkSame("after a move")
		f.mu.Lock()
		f.stallMoves = true
		f.mu.Unlock()
		if _, err := nodes[0].controller().MoveShard(t.Context(), &flotillav1.MoveShardRequest{Shard: 4, ToGroup: targetGroup}); err != nil {
			t.Fatal(err)
		}
		checkSame("during a move")
		if len(last.Moves) != 1 || last.Moves[0].BytesDone != 5 {
			t.Errorf("the moves under way are %v, want one with 5 bytes done", last.Moves)
		}
		nodes[1].crash()
		checkSame("without a node")
		nodes[1].start()
		checkSame("with the node again")
	})
}

// A node reports either all its groups, or only the changes.
func TestObserverOfFullAndPartialReports(t *testing.T) {
	status := func(id uint64, term int64) *flotillav1.GroupStatus {
		return &flotillav1.GroupStatus{Id: id, Term: term}
	}
	var n nodeGroups
	for _, step := range []struct {
		name   string
		report *flotillav1.NodeReport
		// want holds the IDs of the groups that the node leads after the report.
		want []uint64
	}{
		{"changes to a report that the observer never had", &flotillav1.NodeReport{Partial: true, Revision: 7, Groups: []*flotillav1.GroupStatus{status(2, 1)}, Left: []uint64{3}}, []uint64{2}},
		{"all groups", &flotillav1.NodeReport{Revision: 8, Groups: []*flotillav1.GroupStatus{status(2, 1), status(3, 1)}}, []uint64{2, 3}},
		{"all groups again", &flotillav1.NodeReport{Revision: 9, Groups: []*flotillav1.GroupStatus{status(4, 1), status(5, 1)}}, []uint64{4, 5}},
		{"changes", &flotillav1.NodeReport{Revision: 11, Partial: true, Groups: []*flotillav1.GroupStatus{status(6, 1)}, Left: []uint64{4}}, []uint64{5, 6}},
	} {
		n.record(step.report, make(map[uint64]bool))
		slices.Sort(n.ids)
		if !slices.Equal(n.ids, step.want) || n.revision != step.report.Revision {
			t.Errorf("after %s: groups %v at revision %d, want %v", step.name, n.ids, n.revision, step.want)
		}
	}
}
