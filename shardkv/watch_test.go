package shardkv

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/watches"
)

// watchStream is a client's side of a watch.
type watchStream struct {
	grpc.ServerStream
	t    *testing.T
	ctx  context.Context
	stop context.CancelFunc
	sent chan *flotillav1.WatchResponse
	// ended receives the result of Watch.
	ended        chan error
	lastVersions map[uint64]uint64
}

func (s *watchStream) Context() context.Context { return s.ctx }

// Send blocks until the test takes the response, like a stream whose flow-control window is
// full.
func (s *watchStream) Send(p *flotillav1.WatchResponse) error {
	select {
	case s.sent <- p:
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

func (b *bench) watch(q *flotillav1.WatchRequest) *watchStream { return b.watchFor(nil, q) }

// watchFor starts the watch of a client, or of a node if owner is nil.
func (b *bench) watchFor(owner *admit.Owner, q *flotillav1.WatchRequest) *watchStream {
	ctx, stop := context.WithCancel(admit.WithOwner(context.Background(), owner))
	s := &watchStream{t: b.T, ctx: ctx, stop: stop, sent: make(chan *flotillav1.WatchResponse), ended: make(chan error, 1), lastVersions: make(map[uint64]uint64)}
	q.Group = uint64(b.id)
	go func() {
		s.ended <- b.server.Watch(q, s)
		stop() // gRPC also cancels the context when the handler returns.
	}()
	return s
}

func watchRequest(start flotillav1.WatchFrom_Start, version uint64, shards ...shardmap.ShardID) *flotillav1.WatchRequest {
	q := new(flotillav1.WatchRequest)
	for _, id := range shards {
		q.Shards = append(q.Shards, &flotillav1.WatchFrom{Shard: uint64(id), Start: start, Version: version})
	}
	return q
}

// next returns the formatted parts of the next response that is not empty.
func (s *watchStream) next() (parts []string) {
	s.t.Helper()
	timeout := time.After(10 * time.Second)
	for len(parts) == 0 {
		select {
		case p := <-s.sent:
			parts = s.read(p)
		case err := <-s.ended:
			return []string{fmt.Sprint("ended: ", err)}
		case <-timeout:
			return []string{"nothing"}
		}
	}
	return parts
}

// read formats a response, and checks that each part continues where the last one ended.
func (s *watchStream) read(p *flotillav1.WatchResponse) (parts []string) {
	s.t.Helper()
	if p.Code != flotillav1.Code_OK {
		return []string{fmt.Sprint(p.Code, " ", p.LeaderNode)}
	}
	for _, part := range p.Parts {
		line := fmt.Sprintf("%d %v @%d", part.Shard, part.Kind, part.Version)
		switch part.Kind {
		case flotillav1.WatchPart_CHANGES:
			if part.After != s.lastVersions[part.Shard] {
				s.t.Errorf("shard %d: got changes after version %d, want after %d", part.Shard, part.After, s.lastVersions[part.Shard])
			}
		case flotillav1.WatchPart_MOVED:
			line += fmt.Sprint(" to ", part.Group)
			if part.Version != 0 && part.Version != s.lastVersions[part.Shard] {
				s.t.Errorf("shard %d moved at version %d, want %d", part.Shard, part.Version, s.lastVersions[part.Shard])
			}
		}
		s.lastVersions[part.Shard] = part.Version
		for _, e := range part.Events {
			value := string(e.Value)
			if len(value) > 10 {
				value = fmt.Sprint(len(value), " bytes")
			}
			line += fmt.Sprintf(" %v %s=%s@%d", e.Kind, e.Key, value, e.Version)
		}
		parts = append(parts, line)
	}
	return parts
}

func (s *watchStream) expect(want ...string) {
	s.t.Helper()
	for len(want) > 0 {
		for _, got := range s.next() {
			if len(want) == 0 || got != want[0] {
				s.t.Fatalf("the watch sent %q, want %q", got, want)
			}
			want = want[1:]
		}
	}
}

// commit applies commands as one entry.
func (b *bench) commit(commands ...machine.Command) []*machine.Answer {
	b.host.mu.Lock()
	defer b.host.mu.Unlock()
	return b.host.replica.apply(time.Now().UnixMilli(), commands...)
}

func TestAWatchReportsMatchingChanges(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		b.commit(plainWrite(0, put("x1", "a")), plainWrite(0, put("y", "b")))
		fullWatch := b.watch(watchRequest(flotillav1.WatchFrom_AFTER, 0, 0))
		fullWatch.expect("0 BEGIN @0", "0 CHANGES @2 PUT x1=a@1 PUT y=b@2")
		q := watchRequest(flotillav1.WatchFrom_NOW, 0, 0, 1)
		q.Prefix = []byte("x")
		prefixWatch := b.watch(q)
		prefixWatch.expect("0 BEGIN @2", "1 BEGIN @0")
		synctest.Wait()
		b.commit(plainWrite(0, put("x2", "c"), put("y", "d")), plainWrite(0, del("x1"), del("nobody")))
		fullWatch.expect("0 CHANGES @5 PUT x2=c@3 PUT y=d@4 DELETE x1=@5")
		prefixWatch.expect("0 CHANGES @5 PUT x2=c@3 DELETE x1=@5")
		b.commit(plainWrite(1, put("y", "e")))
		prefixWatch.expect("1 CHANGES @1") // No key matches, but the version is reported.
		b.commit(plainWrite(0, machine.Op{Kind: machine.OpClear, Span: machine.Span{Prefix: []byte("x2")}}), plainWrite(0, machine.Op{Kind: machine.OpClear, Span: machine.Span{Prefix: []byte("y")}}))
		prefixWatch.expect("0 CHANGES @7 CLEAR =@6")
		b.commit(plainWrite(1, put("x3", "f"), machine.Op{Kind: machine.OpExpire, Key: []byte("x3"), ExpireAt: time.Now().UnixMilli() + 10}))
		prefixWatch.expect("1 CHANGES @3 PUT x3=f@2 PUT x3=f@3")
		prefixWatch.expect("1 CHANGES @4 EXPIRED x3=@4")
		fullWatch.stop()
		prefixWatch.stop()
	})
}

func TestAWatchOfOneKey(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		shard := shardmap.Shard([]byte("key3"), 4)
		for shard > 1 {
			t.Fatalf("the key is in shard %d", shard)
		}
		q := watchRequest(flotillav1.WatchFrom_NOW, 0, shard)
		q.Key = []byte("key3")
		w := b.watch(q)
		w.expect(fmt.Sprintf("%d BEGIN @0", shard))
		b.commit(plainWrite(shard, put("key33", "a"), put("key3", "b"), machine.Op{Kind: machine.OpClear, Span: machine.Span{Start: []byte("key4")}}, machine.Op{Kind: machine.OpClear}))
		w.expect(fmt.Sprintf("%d CHANGES @4 PUT key3=b@2 CLEAR =@4", shard))
		w.stop()
	})
}

// TestAWatchFromElsewhereIsCompacted begins watches at versions that the history does not have.
func TestAWatchFromElsewhereIsCompacted(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		b.commit(plainWrite(0, put("k", "a"), put("k", "b")))
		b.host.replica.restart(t)
		b.commit(plainWrite(0, put("k", "c")))
		for version, want := range []string{"0 COMPACTED @2", "0 COMPACTED @2", "0 BEGIN @2 0 CHANGES @3 PUT k=c@3", "0 BEGIN @3", "0 COMPACTED @2"} {
			w := b.watch(watchRequest(flotillav1.WatchFrom_AFTER, uint64(version), 0))
			var got []string
			for len(strings.Join(got, " ")) < len(want) {
				got = append(got, w.next()...)
			}
			if strings.Join(got, " ") != want {
				t.Errorf("from version %d: got %q, want %q", version, got, want)
			}
			w.stop()
		}
	})
}

// TestAReplicaTakesThePlaceOfTheOneBefore restarts a replica. The watches of the old one must
// end, and its history must release its memory.
func TestAReplicaTakesThePlaceOfTheOneBefore(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		historyBytes := b.server.historyBudget.Load()
		for range 3 {
			b.commit(plainWrite(0, put("k", strings.Repeat("x", 50_000))))
		}
		w := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		w.expect("0 BEGIN @3")
		if b.server.historyBudget.Load() == historyBytes {
			t.Fatal("the history uses no memory")
		}
		b.server.NewStateMachine(rigGroup)(b.host.replica.replica)
		w.expect("NOT_LEADER 0")
		if budget := b.server.historyBudget.Load(); budget != historyBytes {
			t.Errorf("%d bytes were not released", historyBytes-budget)
		}
		// The old replica's history must not take memory for new entries.
		b.commit(plainWrite(0, put("k", strings.Repeat("x", 50_000))))
		if budget := b.server.historyBudget.Load(); budget != historyBytes {
			t.Errorf("the old replica's history took %d bytes", historyBytes-budget)
		}
	})
}

// TestASlowWatchIsCompacted checks that a watch gets COMPACTED for a shard whose history it has fallen behind, and
// continues with its other shards.
func TestASlowWatchIsCompacted(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		w := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0, 1))
		w.expect("0 BEGIN @0", "1 BEGIN @0")
		large := strings.Repeat("x", 50_000)
		for range 40 {
			b.commit(plainWrite(0, put("k", large)))
			synctest.Wait()
		}
		// The first response was already being sent. The history has dropped some of the later changes.
		w.expect("0 CHANGES @1 PUT k=50000 bytes@1", "0 COMPACTED @20")
		b.commit(plainWrite(1, put("k", "a")))
		w.expect("1 CHANGES @1 PUT k=a@1")
		w.stop()
	})
}

// TestAWatchNeedsTheLeadersIndex checks that a watch does not begin without a confirmed read index.
func TestAWatchNeedsTheLeadersIndex(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		b.host.set(func() { b.host.err = errors.New("an unexpected failure") })
		b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0)).expect("UNAVAILABLE 0")
	})
}

// TestALargeValueIsWatched checks that a value which the history does not keep is reported
// while the key still has it.
func TestALargeValueIsWatched(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		w := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0, 1))
		w.expect("0 BEGIN @0", "1 BEGIN @0")
		large := strings.Repeat("x", 64<<10+1)
		b.commit(plainWrite(0, put("k", large)))
		w.expect("0 CHANGES @1 PUT k=65537 bytes@1")
		b.commit(plainWrite(0, put("l", "a"), put("k", large), put("k", large)))
		w.expect("0 CHANGES @2 PUT l=a@2", "0 COMPACTED @3")
		b.commit(plainWrite(1, put("k", "a")))
		w.expect("1 CHANGES @1 PUT k=a@1")
		w.stop()
	})
}

// TestManyLargeValuesAreNotOneResponse checks that values read from the store are sent in
// several responses.
func TestManyLargeValuesAreNotOneResponse(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		w := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		w.expect("0 BEGIN @0")
		synctest.Wait()
		var ops []machine.Op
		for i := range 10 {
			ops = append(ops, put(fmt.Sprint("k", i), strings.Repeat("x", watches.PageBytes+1)))
		}
		b.commit(plainWrite(0, ops...))
		for v := range 10 {
			w.expect(fmt.Sprintf("0 CHANGES @%d PUT k%d=262145 bytes@%d", v+1, v, v+1))
		}
		w.stop()
	})
}

// TestALargeClearIsCompacted checks that a span which the history does not keep ends the watch
// of that shard only.
func TestALargeClearIsCompacted(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		w := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0, 1))
		w.expect("0 BEGIN @0", "1 BEGIN @0")
		b.commit(plainWrite(0, put("k", "a"), machine.Op{Kind: machine.OpClear, Span: machine.Span{Start: make([]byte, 64<<10)}}))
		w.expect("0 CHANGES @1 PUT k=a@1", "0 COMPACTED @2")
		b.commit(plainWrite(1, put("k", "a")))
		w.expect("1 CHANGES @1 PUT k=a@1")
		w.stop()
	})
}

// TestAWatchBeginsWithTheKeys checks that the keys are reported as of one version, and that no
// later change is missed.
func TestAWatchBeginsWithTheKeys(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		expiringPut := machine.Op{Kind: machine.OpPut, Key: []byte("x2"), Value: []byte("b"), TTL: 50}
		b.commit(plainWrite(0, put("x1", "a"), put("y", "c"), expiringPut, put("x3", "d")))
		b.host.replica.restart(t)
		q := watchRequest(flotillav1.WatchFrom_STATE, 0, 0)
		q.Prefix = []byte("x")
		w := b.watch(q)
		synctest.Wait()
		b.commit(plainWrite(0, put("x1", "e")))
		w.expect("0 BEGIN @4", "0 STATE_END @4 PUT x1=a@1 PUT x2=b@3 PUT x3=d@4", "0 CHANGES @5 PUT x1=e@5")
		w.expect("0 CHANGES @6 EXPIRED x2=@6")
		w.stop()
		large := strings.Repeat("x", watches.PageBytes)
		b.commit(plainWrite(0, put("x1", large), put("x4", large)))
		w = b.watch(watchRequest(flotillav1.WatchFrom_STATE, 0, 0))
		w.expect("0 BEGIN @8", "0 STATE @8 PUT x1=262144 bytes@7", "0 STATE @8 PUT x3=d@4 PUT x4=262144 bytes@8", "0 STATE_END @8 PUT y=c@2")
		w.stop()
	})
}

// TestShardsBeginWithTheirKeysOneByOne checks that a watch sends the initial keys one shard at a time, and reports
// changes in between. Shards with few keys share a message.
func TestShardsBeginWithTheirKeysOneByOne(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		b.commit(plainWrite(0, put("k", strings.Repeat("a", watches.PieceBytes))), plainWrite(1, put("k", "b")))
		w := b.watch(watchRequest(flotillav1.WatchFrom_STATE, 0, 0, 1))
		synctest.Wait() // The first response is now blocked in Send.
		b.commit(plainWrite(0, put("k", "c")))
		w.expect("0 BEGIN @1", "0 STATE_END @1 PUT k=32768 bytes@1", "0 CHANGES @2 PUT k=c@2")
		w.expect("1 BEGIN @1", "1 STATE_END @1 PUT k=b@1")
		b.commit(plainWrite(1, put("k", "d")))
		w.expect("1 CHANGES @2 PUT k=d@2")
		w.stop()
		w = b.watch(watchRequest(flotillav1.WatchFrom_STATE, 0, 0, 1))
		if parts := w.next(); len(parts) != 4 {
			t.Errorf("the first message has only %q", parts)
		}
		w.stop()
	})
}

// TestAWatchThatDoesNotTakeTheKeysEnds checks that a client which does not read cannot hold a
// view for long.
func TestAWatchThatDoesNotTakeTheKeysEnds(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		w := b.watch(watchRequest(flotillav1.WatchFrom_STATE, 0, 0))
		time.Sleep(watches.PageTimeout + time.Second)
		if err := <-w.ended; err == nil || !strings.Contains(err.Error(), "in time") {
			t.Errorf("the stream ended with %v", err)
		}
	})
}

func TestAWatchEndsAtADeposedLeader(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		w := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		w.expect("0 BEGIN @0")
		b.host.set(func() { b.host.leader = 9 })
		began := time.Now()
		w.expect("NOT_LEADER 9")
		if waited := time.Since(began); waited > 2*watchLeaderCheck {
			t.Errorf("it took %v", waited)
		}
		if err := <-w.ended; err != nil {
			t.Errorf("the stream ended with %v", err)
		}
		b.host.set(func() { b.host.leader = self })
		w = b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		if w.next()[0] != "0 BEGIN @0" {
			t.Error("a new watch does not begin")
		}
		key := raft.ReplicaKey{Group: rigGroup, Replica: 1}
		b.server.RemoveGroup(key)
		w.expect("NOT_LEADER 0")
	})
}

// TestAWatchEndsWhereTheQuorumIsLost checks that a watch ends when the quorum is lost, even if the leader sleeps and
// does not notice that it is isolated.
func TestAWatchEndsWhereTheQuorumIsLost(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		w := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		w.expect("0 BEGIN @0")
		b.quorumLost.Store(true)
		began := time.Now()
		w.expect("NO_QUORUM 0")
		if waited := time.Since(began); waited > 2*watchLeaderCheck {
			t.Errorf("it took %v", waited)
		}
		b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0)).expect("NO_QUORUM 0")
		b.quorumLost.Store(false)
		b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0)).expect("0 BEGIN @0")
	})
}

func TestClosingEndsWatches(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBench(t, rigGroup, nil)
		b.assignShards(0, 1)
		quiet, stuck := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0)), b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		quiet.expect("0 BEGIN @0")
		synctest.Wait() // The first response of stuck is now blocked in Send.
		b.server.Close()
		for _, w := range []*watchStream{quiet, stuck} {
			if err := <-w.ended; err == nil || !strings.Contains(err.Error(), "stopping") {
				t.Errorf("a watch ended with %v", err)
			}
		}
		if got := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0)).next()[0]; got != "UNAVAILABLE 0" {
			t.Errorf("a watch of a closed server: %s", got)
		}
	})
}

func TestWrongWatchesAreRefused(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		key := func(key, prefix string, shards ...shardmap.ShardID) *flotillav1.WatchRequest {
			q := watchRequest(flotillav1.WatchFrom_NOW, 0, shards...)
			q.Key = []byte(key)
			q.Prefix = []byte(prefix)
			return q
		}
		for name, q := range map[string]*flotillav1.WatchRequest{
			"no shard":            watchRequest(flotillav1.WatchFrom_NOW, 0),
			"no such shard":       watchRequest(flotillav1.WatchFrom_NOW, 0, 4),
			"too many":            watchRequest(flotillav1.WatchFrom_NOW, 0, 0, 1, 2, 3, 0),
			"twice":               watchRequest(flotillav1.WatchFrom_NOW, 0, 1, 1),
			"key elsewhere":       key("key3", "", 1-shardmap.Shard([]byte("key3"), 4)),
			"key in two shards":   key("key3", "", 0, 1),
			"key and prefix":      key("key3", "k", shardmap.Shard([]byte("key3"), 4)),
			"a prefix too long":   key("", strings.Repeat("x", limits.KeyBytesMax+1), 0),
			"a key that is large": key(strings.Repeat("x", limits.KeyBytesMax+1), "", 0),
		} {
			if got := b.watch(q).next()[0]; got != "INVALID 0" {
				t.Errorf("%s: %s", name, got)
			}
		}
	})
}

// TestAWatchGoesOnWhereTheShardMoves checks that the watch of a moving shard ends after it has reported all changes,
// and that the client can continue from that version at the new group.
func TestAWatchGoesOnWhereTheShardMoves(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *bench) {
		a.commit(plainWrite(0, put("k", "a")), plainWrite(0, put("k", "b")))
		sourceWatch := a.watch(watchRequest(flotillav1.WatchFrom_AFTER, 0, 0, 1))
		sourceWatch.expect("0 BEGIN @0", "1 BEGIN @0", "0 CHANGES @2 PUT k=a@1 PUT k=b@2")
		w.begin(b, rigGroup, 0, 1, 1)
		targetWatch := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0)) // This watch waits for the shard to arrive.
		sourceWatch.expect("0 MOVED @2 to 8")
		targetWatch.expect("0 BEGIN @2")
		a.commit(plainWrite(1, put("k", "c")))
		sourceWatch.expect("1 CHANGES @1 PUT k=c@1")
		w.until("the move is done", func() bool { return !b.importing(0) })
		b.commit(plainWrite(0, put("k", "d")))
		targetWatch.expect("0 CHANGES @3 PUT k=d@3")
		b.watch(watchRequest(flotillav1.WatchFrom_AFTER, 2, 0)).expect("0 BEGIN @2", "0 CHANGES @3 PUT k=d@3")
		b.watch(watchRequest(flotillav1.WatchFrom_AFTER, 1, 0)).expect("0 COMPACTED @2")
		a.watch(watchRequest(flotillav1.WatchFrom_AFTER, 2, 0)).expect("0 MOVED @0 to 8")
		b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 1)).expect("1 MOVED @0 to 0")

		// The shard moves back. The old history of the first group does not count.
		w.begin(a, otherGroup, 0, 2, 2)
		targetWatch.expect("0 MOVED @3 to 7")
		w.until("the move is done", func() bool { return !a.importing(0) })
		a.commit(plainWrite(0, put("k", "e")))
		a.watch(watchRequest(flotillav1.WatchFrom_AFTER, 2, 0)).expect("0 COMPACTED @3")
		a.watch(watchRequest(flotillav1.WatchFrom_AFTER, 3, 0)).expect("0 BEGIN @3", "0 CHANGES @4 PUT k=e@4")
		sourceWatch.stop()
	})
}

// TestAWatchOfAShardThatDoesNotArriveEnds checks that a watch waits only a limited time for an import, and stops
// waiting when the import is refused.
func TestAWatchOfAShardThatDoesNotArriveEnds(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *bench) {
		w.intercept(func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool { return true })
		w.begin(b, rigGroup, 0, 1, 1)
		w.begin(b, rigGroup, 1, 2, 1)
		began := time.Now()
		targetWatch := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0, 1))
		time.Sleep(watches.ImportMax / 2)
		importRecord := b.shard(1)
		b.commit(&machine.MoveEntry{Kind: machine.MoveRefuse, Shard: 1, ID: importRecord.Migration, Generation: 1, Attempt: 1, Peer: rigGroup})
		targetWatch.expect("1 MOVED @0 to 7")
		if took := time.Since(began); took > watches.ImportMax*3/4 {
			t.Errorf("the watch waited %v for a refused import", took)
		}
		targetWatch.expect("0 MOVED @0 to 7")
		if took := time.Since(began); took < watches.ImportMax || took > watches.ImportMax+2*watchHeartbeat {
			t.Errorf("it took %v", took)
		}
		if err := <-targetWatch.ended; err != nil {
			t.Errorf("the stream ended with %v", err)
		}
	})
}

// TestALateWatchGetsAllEventsOfAShardThatLeft checks that a slow watch gets all changes before it
// ends.
func TestALateWatchGetsAllEventsOfAShardThatLeft(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *bench) {
		slowWatch := a.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		slowWatch.expect("0 BEGIN @0")
		synctest.Wait()
		large := strings.Repeat("x", watches.PieceBytes/2)
		for range 10 {
			a.commit(plainWrite(0, put("k", large)))
		}
		w.begin(b, rigGroup, 0, 1, 1)
		w.until("the move is done", func() bool { return !b.importing(0) })
		last := ""
		for last != "0 MOVED @10 to 8" {
			parts := slowWatch.next()
			last = parts[len(parts)-1]
			if !strings.HasPrefix(last, "0 CHANGES") && last != "0 MOVED @10 to 8" {
				t.Fatalf("the watch says %q", parts)
			}
		}
	})
}
