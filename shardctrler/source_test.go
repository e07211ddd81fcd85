package shardctrler

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func smallMap(revision uint64, generation shardmap.Generation) *shardmap.Map {
	return &shardmap.Map{ClusterID: "c", Revision: revision, Config: 1,
		Shards: []shardmap.Assignment{{Group: 2, Generation: generation}},
		Nodes:  []shardmap.Node{{ID: 1, Name: "a", Addr: "a:1"}}}
}

func TestAMapSourceAcceptsOnlyNewerMaps(t *testing.T) {
	s := newMapSource(nil, slog.New(slog.DiscardHandler))
	if s.offer(smallMap(1, 1)) {
		t.Error("a map was accepted before the cluster was known")
	}
	s.setCluster("c")
	changed := s.Changed()
	if !s.offer(smallMap(5, 1)) || s.Current().Revision != 5 {
		t.Error("the first map was not taken")
	}
	select {
	case <-changed:
	default:
		t.Error("Changed did not fire")
	}
	foreign := smallMap(99, 9)
	foreign.ClusterID = "another"
	if s.offer(foreign) || s.offer(nil) || s.offer(smallMap(4, 1)) || s.offer(smallMap(5, 1)) {
		t.Error("an old map, or one of another cluster, was accepted")
	}
	if !s.offer(smallMap(4, 2)) || s.Current().Revision != 5 || s.Current().Shards[0].Generation != 2 {
		t.Errorf("a higher generation of a lower revision: %+v", s.Current())
	}
	s.Refresh(4)
	if len(s.wakeWatcher) != 0 {
		t.Error("Refresh woke the watcher for a known revision")
	}
	s.Refresh(5)
	s.Refresh(5)
	if len(s.wakeWatcher) != 1 {
		t.Error("Refresh did not wake the watcher for a new revision")
	}
	s.setCluster("another")
	if s.Current() != nil {
		t.Error("the map of another cluster was kept")
	}
}

// Changes that a node needs at its next start are saved at once. Other changes are saved periodically, and less
// often for a large map.
func TestTheMapIsSavedSparingly(t *testing.T) {
	saves := 0
	s := mapSaver{save: func([]byte) error { saves++; return nil }}
	now, m := time.Unix(1_000, 0), smallMap(1, 1)
	// step changes the map, lets time pass, and checks the total number of saves, which is its last argument. It
	// returns the time until the next save is due. The saver runs on node 1.
	step := func(what string, change func(*shardmap.Map), elapsed time.Duration, want int) (wait time.Duration) {
		t.Helper()
		if change != nil {
			m = new(*m)
			m.Nodes = slices.Clone(m.Nodes)
			change(m)
		}
		now = now.Add(elapsed)
		wait = s.maybeSave(now, m, 1)
		if saves != want {
			t.Errorf("%s: saved %d times, want %d", what, saves, want)
		}
		return wait
	}
	revise := func(m *shardmap.Map) { m.Revision++ }
	group := func(id raft.GroupID, node raft.NodeID) func(*shardmap.Map) {
		return func(m *shardmap.Map) {
			m.Groups = append(m.Groups, shardmap.Group{ID: id, Members: []shardmap.Member{{Replica: 1, Node: node}}})
		}
	}
	step("the first", nil, 0, 1)
	step("nothing new", nil, saveEvery, 1)
	step("a revision, long after", revise, 0, 2)
	step("when it is due", nil, step("a revision, soon after", revise, time.Second, 2), 3)
	step("an address", func(m *shardmap.Map) { m.Nodes[0].Addr = "b:1" }, 0, 4)
	step("the state of a node", func(m *shardmap.Map) { m.Nodes[0].State = shardmap.NodeDown }, 0, 4)
	step("the config group", group(raft.ConfigGroup, 2), 0, 5)
	step("a group of other nodes", group(2, 2), 0, 5)
	step("a group of this node", group(3, 1), 0, 6)
	step("the users", func(m *shardmap.Map) { m.Access.Revision++ }, 0, 7)
	step("many shards", func(m *shardmap.Map) { m.Shards = slices.Repeat(m.Shards, 16_384) }, saveEvery, 8)
	if wait := step("a revision of many shards", revise, saveEvery, 8); wait < 15*time.Second || wait > 30*time.Second {
		t.Errorf("a large map is saved again after %v", wait)
	}
}

// countingView is the view of a node without the config group. It counts its streams, and the shards in the maps
// that they deliver.
type countingView struct {
	nodeView
	grpc.ClientConnInterface
	shards, streams *atomic.Int64
}

func (countingView) local() (*Machine, bool) { return nil, false }

func (t countingView) dial(addr string) (_ grpc.ClientConnInterface, err error) {
	t.ClientConnInterface, err = t.nodeView.dial(addr)
	return t, err
}

func (t countingView) NewStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	t.streams.Add(1)
	stream, err := t.ClientConnInterface.NewStream(ctx, desc, method, options...)
	return countingStream{stream, t.shards}, err
}

type countingStream struct {
	grpc.ClientStream
	shards *atomic.Int64
}

func (s countingStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	s.shards.Add(int64(len(m.(*flotillav1.ShardMap).Shards)))
	return err
}

// Nodes receive changes instead of whole maps, even in the first message of a stream and from GetMap.
func TestNodesGetChanges(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a := f.add("a", "")
		b := f.add("b", "")
		f.add("c", "")
		mustInit(t, a, initRequest(64 /* shards */, 3 /* replicas */, 2 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 2 /* groups */, 64 /* shards */, 3 /* voters */)
		first := a.controller().maps.version()
		var shards, streams atomic.Int64
		s := newMapSource(countingView{nodeView: b.controller(), shards: &shards, streams: &streams}, slog.New(slog.DiscardHandler))
		s.setCluster(first.Map.ClusterID)
		s.offer(first.Map)
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()
		running.Go(func() { s.run(ctx) })
		time.Sleep(time.Millisecond)
		// Act as if gossip had announced the next map.
		s.Refresh(s.Current().Revision)
		f.add("d", "")
		waitSettled(t, f, 5*time.Second, 4 /* nodes */, 2 /* groups */, 64 /* shards */, 3 /* voters */)
		time.Sleep(time.Second)
		if streams.Load() != 1 {
			t.Errorf("the node has opened %d streams, although the first brought what it wanted", streams.Load())
		}
		if got, want := s.version(), a.controller().maps.version(); got.Digest != want.Digest || shards.Load() != 0 {
			t.Errorf("after %d shards the node has %+v, want %+v", shards.Load(), got.Map, want.Map)
		}
		w, err := a.controller().GetMap(ctx, &flotillav1.GetMapRequest{ChangesSince: &first.Digest})
		if err != nil || w.Change == nil || len(w.Shards) != 0 {
			t.Errorf("GetMap returned %v, %v; want only the changes", w, err)
		}
	})
}

// A node without the config group ends the watch of another node's MapSource, but keeps serving a client's watch.
func TestOnlyOriginsServeOtherSources(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a := f.add("a", "")
		f.add("b", "")
		f.add("c", "")
		mustInit(t, a, initRequest(16 /* shards */, 3 /* replicas */, 2 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 2 /* groups */, 16 /* shards */, 3 /* voters */)
		d := f.add("d", "")
		waitSettled(t, f, 5*time.Second, 4 /* nodes */, 2 /* groups */, 16 /* shards */, 3 /* voters */)
		conn, err := a.dial(d.addr)
		if err != nil {
			t.Fatal(err)
		}
		for origin, want := range map[bool]codes.Code{true: codes.Unavailable, false: codes.DeadlineExceeded} {
			ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
			defer cancel()
			stream, err := flotillav1.NewClusterClient(conn).WatchMap(ctx, &flotillav1.WatchMapRequest{Origin: origin})
			if err != nil {
				t.Fatal(err)
			}
			if m, err := stream.Recv(); err != nil || len(m.Nodes) != 4 {
				t.Fatalf("with Origin = %v, the first map does not have four nodes; error: %v", origin, err)
			}
			began := time.Now()
			// Drain further maps until the stream ends.
			for err = nil; err == nil; {
				_, err = stream.Recv()
			}
			hasWrongCode := origin && status.Code(err) != want
			endedEarly := !origin && time.Since(began) < time.Second
			if hasWrongCode || endedEarly {
				t.Errorf("with Origin = %v, the stream ended with %v after %v; want Unavailable for another node, and an open stream for a client", origin, err, time.Since(began))
			}
		}
	})
}

// Calling Refresh faster than a stream can deliver a map does not delay the map.
func TestFrequentRefreshesDoNotDelayTheMap(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		f.latency = 20 * time.Millisecond
		defer f.close()
		nodes := []*fakeNode{f.add("a", ""), f.add("b", ""), f.add("c", "")}
		mustInit(t, nodes[0], initRequest(16 /* shards */, 3 /* replicas */, 2 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 2 /* groups */, 16 /* shards */, 3 /* voters */)
		// Node d has no replica of the config group.
		d := f.add("d", "")
		waitSettled(t, f, 5*time.Second, 4 /* nodes */, 2 /* groups */, 16 /* shards */, 3 /* voters */)
		maps := d.controller().Maps()
		ctx, stop := context.WithCancel(context.Background())
		var refresher sync.WaitGroup
		defer refresher.Wait()
		defer stop()
		refresher.Go(func() {
			for ctx.Err() == nil {
				maps.Refresh(maps.Current().Revision)
				time.Sleep(time.Millisecond)
			}
		})
		time.Sleep(time.Second)
		before := maps.Current().Revision
		if _, err := nodes[0].controller().ChangeCluster(ctx, &flotillav1.ChangeClusterRequest{
			Change: &flotillav1.ChangeClusterRequest_AddGroups{AddGroups: 1}}); err != nil {
			t.Fatal(err)
		}
		waitFor(t, "the map has come", 2*time.Second, func() bool { return maps.Current().Revision > before })
	})
}

// Of several concurrent calls of Init on one node, exactly one creates the cluster.
func TestInitTwiceAtOnce(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a := f.add("a", "")
		var inits sync.WaitGroup
		errs := make([]error, 4)
		for i := range errs {
			inits.Add(1)
			go func() {
				defer inits.Done()
				_, errs[i] = a.controller().Init(context.Background(), initRequest(16, 1, uint32(i+1)))
			}()
		}
		inits.Wait()
		succeeded := 0
		for i, err := range errs {
			switch {
			case err == nil:
				succeeded++
				if got := a.machine.State().Policy.Groups; got != uint64(i+1) {
					t.Errorf("the policy is that of another init: %d groups", got)
				}
			case status.Code(err) != codes.FailedPrecondition:
				t.Errorf("Init number %d returned %v, want success or FailedPrecondition", i, err)
			}
		}
		f.mu.Lock()
		defer f.mu.Unlock()
		if succeeded != 1 || a.foundCalls != 1 {
			t.Errorf("%d of %d calls of Init succeeded, and the node has created a cluster %d times", succeeded, len(errs), a.foundCalls)
		}
	})
}

// A report is ignored if it comes from another node than the one that was expected at that address.
func TestReportOfAnotherNode(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		nodes := []*fakeNode{f.add("a", ""), f.add("b", ""), f.add("c", "")}
		mustInit(t, nodes[0], initRequest(16 /* shards */, 3 /* replicas */, 2 /* groups */))
		waitSettled(t, f, 5*time.Second, 3 /* nodes */, 2 /* groups */, 16 /* shards */, 3 /* voters */)
		nodes[1].crash()
		f.mu.Lock()
		f.nodes["b:7000"] = nodes[2]
		f.mu.Unlock()
		time.Sleep(10 * time.Second)
		s, err := nodes[0].controller().GetStatus(context.Background(), &flotillav1.GetStatusRequest{})
		if err != nil {
			t.Fatal(err)
		}
		for _, n := range s.Nodes {
			if n.Node.Name == "b" && (n.Leaders != -1 || n.Node.State != "down") {
				t.Errorf("another node's report was accepted for b: %v", n)
			}
		}
	})
}

// loneView is the view of a node that knows no other node. Its replica of the config group becomes fresh at freshAt,
// and nothing notifies the MapSource of that.
type loneView struct {
	nodeView
	machine *Machine
	freshAt time.Time
}

func (v loneView) local() (*Machine, bool)    { return v.machine, !time.Now().Before(v.freshAt) }
func (loneView) self() raft.NodeID            { return 1 }
func (loneView) peerAddrs() []string          { return nil }
func (loneView) viewChanged() <-chan struct{} { return nil }

func TestALoneNodeSoonFindsItsMap(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		a := f.add("a", "")
		mustInit(t, a, initRequest(64 /* shards */, 1 /* replicas */, 1 /* groups */))
		waitSettled(t, f, 5*time.Second, 1 /* nodes */, 1 /* groups */, 64 /* shards */, 1 /* voters */)
		machine, _ := a.controller().local()
		s := newMapSource(loneView{machine: machine, freshAt: time.Now().Add(time.Millisecond)}, slog.New(slog.DiscardHandler))
		s.setCluster(machine.Map().ClusterID)
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer running.Wait()
		defer cancel()
		running.Go(func() { s.run(ctx) })
		time.Sleep(2 * freshCheckIntervalAlone)
		if s.Current() == nil {
			t.Errorf("the node has no map after %v", 2*freshCheckIntervalAlone)
		}
	})
}
