package routing

import (
	"errors"
	"slices"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// wantLeader checks which node the table shows as the leader of group 2.
func (b *bench) wantLeader(when string, want raft.NodeID) {
	b.t.Helper()
	if got := b.r.Table().Leadership(2).Leader.Node; got != want {
		b.t.Fatalf("%s: the table shows the leader %d, want %d", when, got, want)
	}
}

func TestTheTableShowsTheLeaderThatGetsTheRequests(t *testing.T) {
	b := newBench(t)
	table := b.r.Table()
	b.wantLeader("at first", 0)
	table.AnnounceLeader(2, 3, 5)
	b.wantLeader("after an announcement", 3)

	b.submit(put(0))
	b.answer(b.takeRequest(3), flotillav1.Code_NOT_LEADER, leaderIs(2))
	b.wantLeader("after a redirect", 0)
	b.answer(b.takeRequest(2), flotillav1.Code_OK)
	table.AnnounceLeader(2, 3, 5)
	b.wantLeader("after a response, and the old announcement again", 2)
	table.AnnounceLeader(2, 0, 0)
	b.wantLeader("after the old announcement was withdrawn", 2)

	table.AnnounceLeader(2, 1, 7)
	b.wantLeader("after an election", 1)
	table.AnnounceLeader(2, 0, 0)
	b.wantLeader("after its announcement was withdrawn", 0)
	b.submit(put(0))
	b.answer(b.takeRequest(1), flotillav1.Code_OK)
	b.wantLeader("after that leader has responded", 1)
}

func TestAnAnnouncementWaitsForTheMap(t *testing.T) {
	b := newBench(t)
	table := b.r.Table()
	announce := func() {
		table.AnnounceLeader(2, 4, 5)
		table.AnnounceLeader(4, 1, 5)
		table.AnnounceOwner(0, shardmap.Assignment{Group: 4, Generation: 2})
		table.AnnounceOwner(1<<63, shardmap.Assignment{Group: 2, Generation: 2})
	}
	announce()
	b.wantLeader("with an unknown node", 0)
	if group, _ := table.Owner(0); group != 2 {
		t.Fatalf("shard 0 leads to group %d, which the map lacks", group)
	}
	m := testMap(11)
	m.Nodes = append(m.Nodes, shardmap.Node{ID: 4, Addr: addrOf(4)})
	m.Groups = append(m.Groups, shardmap.Group{ID: 4, Members: m.Groups[0].Members})
	b.do(func() { b.r.MapChanged(b.now, m) })
	announce()
	b.wantLeader("with the new map", 4)
	b.submit(put(0))
	if q := b.takeRequest(1); q.Group != 4 || m.Shards[0].Group != 2 {
		t.Errorf("the request is for group %d, and the map has %v; want group 4, and an unchanged map", q.Group, m.Shards[0])
	}
}

func TestTheOutputSaysWhenRoutesHaveChanged(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	q := b.takeRequest(1)
	owner := shardmap.Assignment{Group: 3, Generation: 2}
	for _, step := range []struct {
		what  string
		event func()
		want  bool
	}{
		{"the first response", func() { b.r.Response(b.now, &flotillav1.Response{Id: q.Id}) }, true},
		{"a watch at the same leader", func() { b.r.Watching(2, Target{Node: 1, Addr: addrOf(1)}) }, false},
		{"a broken connection", func() { b.r.LinkDown(b.now, addrOf(1), nil, nil) }, true},
		{"an announced leader", func() { b.r.Table().AnnounceLeader(2, 2, 5) }, true},
		{"the same again", func() { b.r.Table().AnnounceLeader(2, 2, 5) }, false},
		{"an announced owner", func() { b.r.Table().AnnounceOwner(0, owner) }, true},
		{"the same again", func() { b.r.Table().AnnounceOwner(0, owner) }, false},
		{"a hint", func() { b.r.WatchMoved(2, 2, 3) }, true},
		{"the end of the hint", func() { b.r.WatchMoved(2, 3, 0) }, true},
		{"a new map", func() { b.r.MapChanged(b.now, testMap(11)) }, true},
	} {
		var out Output
		step.event()
		if b.r.Take(&out); out.RoutesChanged != step.want {
			t.Errorf("%s: RoutesChanged is %v", step.what, out.RoutesChanged)
		}
	}
}

func TestCounters(t *testing.T) {
	b := newBench(t)
	b.submit(put(0))
	b.answer(b.takeRequest(1), flotillav1.Code_NOT_LEADER, leaderIs(3))
	b.answer(b.takeRequest(3), flotillav1.Code_MOVED, ownerIs(3))
	b.takeRequest(2)
	b.do(func() { b.r.LinkDown(b.now, addrOf(2), errors.New("reset"), nil) })
	b.answer(b.takeRequest(1), flotillav1.Code_OK)
	b.submit(put(0))
	counters, links := b.r.Stats()
	if want := (Counters{Requests: 5, Retries: 3, Redirects: 2, Refreshes: 1}); counters != want {
		t.Errorf("the counters are %+v, want %+v", counters, want)
	}
	want := []LinkCounters{{Target{1, addrOf(1)}, 3, 0}, {Target{2, addrOf(2)}, 1, 1}, {Target{3, addrOf(3)}, 1, 0}}
	if !slices.Equal(links, want) {
		t.Errorf("the nodes have %+v, want %+v", links, want)
	}
}
