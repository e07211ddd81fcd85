package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv"
)

// watchState is a copy of keys that a test builds from the events of a watch.
type watchState struct {
	name string

	mu   sync.Mutex // guards the fields below
	keys map[string]client.Event
	// isListing marks the shards whose keys are being listed after a reset.
	isListing map[int]bool
	resets    int
	events    int
}

// apply checks and applies an event. Each event must raise its counter by exactly one.
func (s *watchState) apply(e client.Event) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.events++
	if e.Kind == client.EventComplete {
		s.isListing[e.Shard] = false
		return nil
	}
	if e.Kind == client.EventReset {
		s.resets++
		maps.DeleteFunc(s.keys, func(_ string, old client.Event) bool { return old.Shard == e.Shard })
		s.isListing[e.Shard] = true
		return nil
	}
	previous, known := s.keys[e.Key]
	if known && e.Version <= previous.Version {
		return fmt.Errorf("%s: %s has version %d after version %d", s.name, e.Key, e.Version, previous.Version)
	}
	if known {
		oldCount, _ := strconv.Atoi(string(previous.Value))
		if newCount, _ := strconv.Atoi(string(e.Value)); newCount != oldCount+1 {
			return fmt.Errorf("%s: %s went from %d to %d", s.name, e.Key, oldCount, newCount)
		}
	} else if !s.isListing[e.Shard] && string(e.Value) != "1" {
		return fmt.Errorf("%s: %s begins with %s", s.name, e.Key, e.Value)
	}
	s.keys[e.Key] = e
	return nil
}

// followEvents reads a watch until the test ends it.
func followEvents(t *testing.T, w *client.Watcher, state *watchState, readers *sync.WaitGroup, done <-chan struct{}) {
	ctx, cancel := context.WithCancel(t.Context())
	go func() { <-done; cancel() }()
	readers.Go(func() {
		defer w.Close()
		for {
			e, err := w.Next(ctx)
			if ctx.Err() != nil {
				return
			}
			if err == nil {
				err = state.apply(e)
			}
			if err != nil {
				t.Errorf("%s: %v", state.name, err)
				return
			}
		}
	})
}

func newWatchState(name string) *watchState {
	return &watchState{name: name, keys: make(map[string]client.Event), isListing: make(map[int]bool)}
}

// TestWatchesGoOnWhereShardsMove moves shards and transfers leaderships under load. Watches
// of a key and of a prefix must receive every increment once, in order, and without a
// reset.
//
// A third watch is repeatedly resumed from its token. If a shard has moved in between, that
// watch gets a reset and the current keys, because the history of the new group begins with
// the move.
func TestWatchesGoOnWhereShardsMove(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		ctx := t.Context()
		keys := numberedKeys("n:", 40)
		clients := []*client.Client{nodes[0].client(), nodes[1].client(), nodes[2].client()}
		var readers sync.WaitGroup
		done := make(chan struct{})
		keyState, prefixState, resumedState := newWatchState("key"), newWatchState("prefix"), newWatchState("resumed")
		w, err := clients[0].Watch(ctx, keys[0])
		if err != nil {
			t.Fatal(err)
		}
		followEvents(t, w, keyState, &readers, done)
		w, err = clients[1].WatchPrefix(ctx, "n:")
		if err != nil {
			t.Fatal(err)
		}
		followEvents(t, w, prefixState, &readers, done)
		w, err = clients[2].WatchPrefix(ctx, "n:")
		if err != nil {
			t.Fatal(err)
		}
		readers.Go(func() { followWithResumes(t, clients, w, resumedState, done) })

		writers := startIncrements(t, clients, keys, 8 /* callers */, 10*time.Millisecond)
		ctrl := nodes[1].ctrl
		const moves = 12
		resetsAllowed := map[*watchState]int{resumedState: moves}
		for i := range moves {
			shard := uint64(i % 4)
			sourceGroup := uint64(ctrl.Maps().Current().Shards[shard].Group)
			// The groups are numbered from 2 to 5, so the target is another group.
			move, err := ctrl.MoveShard(ctx, &flotillav1.MoveShardRequest{Shard: shard, ToGroup: sourceGroup%4 + 2})
			if err != nil {
				t.Fatal(err)
			}
			// Change the target's leader during the move.
			transferLeadership(nodes, raft.GroupID(sourceGroup%4+2))
			cl.WaitMove(move.MoveId)
		}
		writers.stop()
		for _, f := range []*watchState{keyState, prefixState, resumedState} {
			want := map[string]int{keys[0]: writers.acked[keys[0]]}
			if f != keyState {
				want = writers.acked
			}
			awaitState(t, f, want)
		}
		eventCount := func(f *watchState) uint64 {
			f.mu.Lock()
			defer f.mu.Unlock()
			return uint64(f.events)
		}
		received := eventCount(keyState) + eventCount(prefixState)
		var sum shardkv.Stats
		for _, n := range nodes {
			s := n.kv.Stats()
			sum.Watches += s.Watches
			sum.WatchEvents += s.WatchEvents
			sum.ShardsMoved += s.ShardsMoved
		}
		if sum.Watches == 0 || sum.WatchEvents < received || sum.ShardsMoved == 0 || sum.ShardsMoved > moves {
			t.Errorf("the nodes have counted %+v, want watches, all received events, and up to one shard for each move", sum)
		}
		if _, page := nodes[0].get("/metrics"); !strings.Contains(page, "flotilla_watch_events_total") || !strings.Contains(page, "flotilla_shard_move_pause_seconds_count") {
			t.Errorf("/metrics lacks series:\n%.2000s", page)
		}
		close(done)
		readers.Wait()
		for _, f := range []*watchState{keyState, prefixState, resumedState} {
			t.Logf("%s: %d events", f.name, f.events)
			if resetsMax := resetsAllowed[f]; f.resets > resetsMax {
				t.Errorf("%s: %d resets, at most %d", f.name, f.resets, resetsMax)
			}
		}
	})
}

// transferLeadership moves the leadership of a group to another member.
func transferLeadership(nodes []testNode, group raft.GroupID) {
	members, _ := nodes[0].ctrl.Maps().Current().Group(group)
	for _, n := range nodes {
		host := n.host.Load()
		identity, _ := n.ctrl.Identity()
		if leader, _, ok := host.Leader(group); !ok || leader.Node != identity.Node {
			continue
		}
		for _, m := range members.Members {
			if m.Node != identity.Node && host.Transfer(group, m.Replica) == nil {
				return
			}
		}
	}
}

// awaitState waits until the state has the wanted values.
func awaitState(t *testing.T, state *watchState, want map[string]int) {
	t.Helper()
	wait.NoError(t, func() error { return state.checkValues(want) })
}

// checkValues returns an error unless the state has the wanted values.
func (s *watchState) checkValues(want map[string]int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, n := range want {
		if got := string(s.keys[key].Value); got != fmt.Sprint(n) {
			return fmt.Errorf("%s: %s ends as %q after %d increments", s.name, key, got, n)
		}
	}
	return nil
}

// followWithResumes repeatedly closes a watch and resumes it from its token, each time with the
// next client.
func followWithResumes(t *testing.T, clients []*client.Client, w *client.Watcher, state *watchState, done <-chan struct{}) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go func() { <-done; cancel() }()
	for i := 0; ; i++ {
		for range rand.IntN(500) + 1 {
			e, err := w.Next(ctx)
			if ctx.Err() != nil {
				w.Close()
				return
			}
			if err == nil {
				err = state.apply(e)
			}
			if err != nil {
				t.Errorf("%s: %v", state.name, err)
				w.Close()
				return
			}
		}
		token := w.Token()
		w.Close()
		if _, err := w.Next(ctx); !errors.Is(err, client.ErrClosed) {
			t.Errorf("after Close: got %v, want ErrClosed", err)
		}
		var err error
		w, err = clients[i%len(clients)].WatchPrefix(ctx, "n:", client.FromToken(token))
		if err != nil {
			if ctx.Err() == nil {
				t.Errorf("%s: %v", state.name, err)
			}
			return
		}
	}
}

// TestWatchEventsAddUpToTheStateAcrossRestarts restarts the nodes one after the other under load. A restarted
// replica has a short history, so the watch may be reset. Its events must still add up to
// the current state.
func TestWatchEventsAddUpToTheStateAcrossRestarts(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		c, keys := cl.Client(), numberedKeys("n:", 40)
		var readers sync.WaitGroup
		done := make(chan struct{})
		state := newWatchState("prefix")
		writers := startIncrements(t, []*client.Client{c}, keys, 8 /* callers */, 10*time.Millisecond)
		w, err := c.WatchPrefix(t.Context(), "n:", client.WithState())
		if err != nil {
			t.Fatal(err)
		}
		followEvents(t, w, state, &readers, done)
		for i := range nodes {
			cl.Kill(i)
			cl.Start(i)
			cl.WaitReady(i)
		}
		writers.stop()
		awaitState(t, state, writers.acked)
		close(done)
		readers.Wait()
		if state.resets < 16 {
			t.Errorf("got %d resets, want at least one for each shard", state.resets)
		}
		t.Logf("%d events, %d resets", state.events, state.resets)
	})
}

// TestAWatchFromAFutureVersion starts a watch at a version that the shard has not reached
// yet. A client may have such a version from an earlier copy of the cluster. The watch must
// neither wait silently nor skip writes. It receives the current state, and then each write
// once.
func TestAWatchFromAFutureVersion(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		ctx := longContext(t)
		c := nodes[0].client()
		const key = "k"
		write := func(value string) uint64 {
			t.Helper()
			r, err := c.Put(ctx, key, []byte(value))
			if err != nil {
				t.Fatal(err)
			}
			return r.Version
		}
		current := write("there")
		w, err := nodes[1].client().Watch(ctx, key, client.FromVersion(current+3))
		if err != nil {
			t.Fatal(err)
		}
		defer w.Close()
		expect := func(want string) {
			t.Helper()
			e, err := w.Next(ctx)
			if err != nil {
				t.Fatalf("instead of %s: %v", want, err)
			}
			if got := fmt.Sprintf("%v %s @%d", e.Kind, e.Value, e.Version); got != want {
				t.Fatalf("got %s, want %s", got, want)
			}
		}
		expect(fmt.Sprintf("reset  @%d", current))
		expect(fmt.Sprintf("put there @%d", current))
		expect(fmt.Sprintf("complete  @%d", current))
		// Write up to the requested version, and beyond it.
		for i := uint64(1); i <= 5; i++ {
			value := fmt.Sprint("write ", i)
			if version := write(value); version != current+i {
				t.Fatalf("%s has version %d, want %d", value, version, current+i)
			}
			expect(fmt.Sprintf("put %s @%d", value, current+i))
		}
	})
}
