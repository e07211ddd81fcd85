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
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/watches"
)

// watchStream is a client's side of a watch.
type watchStream struct {
	grpc.ServerStream
	t         *testing.T
	ctx       context.Context
	stop      context.CancelFunc
	responses chan *flotillav1.WatchResponse
	// result receives the result of Watch.
	result       chan error
	lastVersions map[uint64]uint64
}

func (s *watchStream) Context() context.Context { return s.ctx }

// Send blocks until the test takes the response, like a stream whose flow-control window is
// full.
func (s *watchStream) Send(p *flotillav1.WatchResponse) error {
	select {
	case s.responses <- p:
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

func (b *testServer) watch(q *flotillav1.WatchRequest) *watchStream { return b.watchFor(nil, q) }

// watchFor starts the watch of a client, or of a node if owner is nil.
func (b *testServer) watchFor(owner *admit.Owner, q *flotillav1.WatchRequest) *watchStream {
	ctx, stop := context.WithCancel(admit.WithOwner(context.Background(), owner))
	s := &watchStream{t: b.T, ctx: ctx, stop: stop, responses: make(chan *flotillav1.WatchResponse), result: make(chan error, 1), lastVersions: make(map[uint64]uint64)}
	q.Group = uint64(b.id)
	go func() {
		s.result <- b.server.Watch(q, s)
		stop() // gRPC also cancels the context when the handler returns.
	}()
	return s
}

// watchRequest returns a request to watch the given shards. version matters only if start is AFTER.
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
		case p := <-s.responses:
			parts = s.format(p)
		case err := <-s.result:
			return []string{fmt.Sprint("ended: ", err)}
		case <-timeout:
			return []string{"nothing"}
		}
	}
	return parts
}

// format formats a response, and checks that each part continues where the last one ended. A part becomes
// "SHARD KIND @VERSION", followed by "KIND key=value@VERSION" for each event. A refusal becomes "CODE LEADER_NODE".
func (s *watchStream) format(p *flotillav1.WatchResponse) (parts []string) {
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
func (b *testServer) commit(commands ...machine.Command) []*machine.Answer {
	b.host.mu.Lock()
	defer b.host.mu.Unlock()
	return b.host.replica.apply(time.Now().UnixMilli(), commands...)
}

func TestAWatchReportsMatchingChanges(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		b.commit(plainWrite(0, putOp("x1", "a")), plainWrite(0, putOp("y", "b")))
		fullWatch := b.watch(watchRequest(flotillav1.WatchFrom_AFTER, 0 /* version */, 0))
		fullWatch.expect("0 BEGIN @0", "0 CHANGES @2 PUT x1=a@1 PUT y=b@2")
		q := watchRequest(flotillav1.WatchFrom_NOW, 0, 0, 1)
		q.Prefix = []byte("x")
		prefixWatch := b.watch(q)
		prefixWatch.expect("0 BEGIN @2", "1 BEGIN @0")
		synctest.Wait()
		b.commit(plainWrite(0, putOp("x2", "c"), putOp("y", "d")), plainWrite(0, deleteOp("x1"), deleteOp("nobody")))
		fullWatch.expect("0 CHANGES @5 PUT x2=c@3 PUT y=d@4 DELETE x1=@5")
		prefixWatch.expect("0 CHANGES @5 PUT x2=c@3 DELETE x1=@5")
		b.commit(plainWrite(1, putOp("y", "e")))
		prefixWatch.expect("1 CHANGES @1") // No key matches, but the version is reported.
		b.commit(plainWrite(0, machine.Op{Kind: machine.OpClear, Span: machine.Span{Prefix: []byte("x2")}}), plainWrite(0, machine.Op{Kind: machine.OpClear, Span: machine.Span{Prefix: []byte("y")}}))
		prefixWatch.expect("0 CHANGES @7 CLEAR =@6")
		b.commit(plainWrite(1, putOp("x3", "f"), machine.Op{Kind: machine.OpExpire, Key: []byte("x3"), ExpireAt: time.Now().UnixMilli() + 10}))
		prefixWatch.expect("1 CHANGES @3 PUT x3=f@2 PUT x3=f@3")
		prefixWatch.expect("1 CHANGES @4 EXPIRED x3=@4")
		fullWatch.stop()
		prefixWatch.stop()
	})
}

func TestAWatchOfOneKey(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		shard := shardmap.Shard([]byte("key3"), 4)
		if shard > 1 {
			t.Fatalf("the key is in shard %d, but the group has only shards 0 and 1", shard)
		}
		q := watchRequest(flotillav1.WatchFrom_NOW, 0, shard)
		q.Key = []byte("key3")
		w := b.watch(q)
		w.expect(fmt.Sprintf("%d BEGIN @0", shard))
		b.commit(plainWrite(shard, putOp("key33", "a"), putOp("key3", "b"), machine.Op{Kind: machine.OpClear, Span: machine.Span{Start: []byte("key4")}}, machine.Op{Kind: machine.OpClear}))
		w.expect(fmt.Sprintf("%d CHANGES @4 PUT key3=b@2 CLEAR =@4", shard))
		w.stop()
	})
}

// TestAWatchFromElsewhereIsCompacted begins watches after the versions 0 to 4. The history covers only 2 and 3, so
// the other watches must get COMPACTED.
func TestAWatchFromElsewhereIsCompacted(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		b.commit(plainWrite(0, putOp("k", "a"), putOp("k", "b")))
		b.host.replica.restart(t)
		b.commit(plainWrite(0, putOp("k", "c")))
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

// TestARestartedReplicaReplacesTheOldOne restarts a replica. The watches of the old one must
// end, and its history must release its memory.
func TestARestartedReplicaReplacesTheOldOne(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		historyBytes := b.server.historyBudget.Load()
		for range 3 {
			b.commit(plainWrite(0, putOp("k", strings.Repeat("x", 50_000))))
		}
		w := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		w.expect("0 BEGIN @3")
		if b.server.historyBudget.Load() == historyBytes {
			t.Fatal("the history uses no memory")
		}
		b.server.NewStateMachine(testGroup)(b.host.replica.replica)
		w.expect("NOT_LEADER 0")
		if budget := b.server.historyBudget.Load(); budget != historyBytes {
			t.Errorf("%d bytes were not released", historyBytes-budget)
		}
		// The old replica's history must not take memory for new entries.
		b.commit(plainWrite(0, putOp("k", strings.Repeat("x", 50_000))))
		if budget := b.server.historyBudget.Load(); budget != historyBytes {
			t.Errorf("the old replica's history took %d bytes", historyBytes-budget)
		}
	})
}

// TestASlowWatchIsCompacted lets a watch fall so far behind that the history drops changes that it has not reported.
// The watch must get COMPACTED for that shard, and continue with its other shards.
func TestASlowWatchIsCompacted(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		w := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0, 1))
		w.expect("0 BEGIN @0", "1 BEGIN @0")
		value := strings.Repeat("x", 50_000)
		for range 40 {
			b.commit(plainWrite(0, putOp("k", value)))
			synctest.Wait()
		}
		// The first response was already being sent. The history has dropped some of the later changes.
		w.expect("0 CHANGES @1 PUT k=50000 bytes@1", "0 COMPACTED @20")
		b.commit(plainWrite(1, putOp("k", "a")))
		w.expect("1 CHANGES @1 PUT k=a@1")
		w.stop()
	})
}

// TestAWatchNeedsTheLeadersIndex checks that a watch does not begin without a confirmed read index.
func TestAWatchNeedsTheLeadersIndex(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		b.host.withLock(func() { b.host.err = errors.New("an unexpected failure") })
		b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0)).expect("UNAVAILABLE 0")
	})
}

// TestALargeValueIsWatched checks that a value which the history does not keep is reported
// while the key still has it.
func TestALargeValueIsWatched(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		w := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0, 1))
		w.expect("0 BEGIN @0", "1 BEGIN @0")
		value := strings.Repeat("x", 64<<10+1)
		b.commit(plainWrite(0, putOp("k", value)))
		w.expect("0 CHANGES @1 PUT k=65537 bytes@1")
		b.commit(plainWrite(0, putOp("l", "a"), putOp("k", value), putOp("k", value)))
		w.expect("0 CHANGES @2 PUT l=a@2", "0 COMPACTED @3")
		b.commit(plainWrite(1, putOp("k", "a")))
		w.expect("1 CHANGES @1 PUT k=a@1")
		w.stop()
	})
}

// TestManyLargeValuesAreNotOneResponse checks that values read from the store are sent in
// several responses.
func TestManyLargeValuesAreNotOneResponse(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		w := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		w.expect("0 BEGIN @0")
		synctest.Wait()
		var ops []machine.Op
		for i := range 10 {
			ops = append(ops, putOp(fmt.Sprint("k", i), strings.Repeat("x", watches.PageBytes+1)))
		}
		b.commit(plainWrite(0, ops...))
		for v := range 10 {
			w.expect(fmt.Sprintf("0 CHANGES @%d PUT k%d=262145 bytes@%d", v+1, v, v+1))
		}
		w.stop()
	})
}

// TestALargeClearIsCompacted clears a range whose bounds are too long for the history to keep. That
// must end the watch of that shard only.
func TestALargeClearIsCompacted(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		w := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0, 1))
		w.expect("0 BEGIN @0", "1 BEGIN @0")
		b.commit(plainWrite(0, putOp("k", "a"), machine.Op{Kind: machine.OpClear, Span: machine.Span{Start: make([]byte, 64<<10)}}))
		w.expect("0 CHANGES @1 PUT k=a@1", "0 COMPACTED @2")
		b.commit(plainWrite(1, putOp("k", "a")))
		w.expect("1 CHANGES @1 PUT k=a@1")
		w.stop()
	})
}

// TestAWatchBeginsWithTheKeys checks that the keys are reported as of one version, and that no
// later change is missed.
func TestAWatchBeginsWithTheKeys(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		expiringPut := machine.Op{Kind: machine.OpPut, Key: []byte("x2"), Value: []byte("b"), TTL: 50}
		b.commit(plainWrite(0, putOp("x1", "a"), putOp("y", "c"), expiringPut, putOp("x3", "d")))
		b.host.replica.restart(t)
		q := watchRequest(flotillav1.WatchFrom_STATE, 0, 0)
		q.Prefix = []byte("x")
		w := b.watch(q)
		synctest.Wait()
		b.commit(plainWrite(0, putOp("x1", "e")))
		w.expect("0 BEGIN @4", "0 STATE_END @4 PUT x1=a@1 PUT x2=b@3 PUT x3=d@4", "0 CHANGES @5 PUT x1=e@5")
		w.expect("0 CHANGES @6 EXPIRED x2=@6")
		w.stop()
		value := strings.Repeat("x", watches.PageBytes)
		b.commit(plainWrite(0, putOp("x1", value), putOp("x4", value)))
		w = b.watch(watchRequest(flotillav1.WatchFrom_STATE, 0, 0))
		w.expect("0 BEGIN @8", "0 STATE @8 PUT x1=262144 bytes@7", "0 STATE @8 PUT x3=d@4 PUT x4=262144 bytes@8", "0 STATE_END @8 PUT y=c@2")
		w.stop()
	})
}

// TestShardsBeginWithTheirKeysOneByOne checks that a watch sends the initial keys one shard at a time, and reports
// changes in between. Shards with few keys share a message.
func TestShardsBeginWithTheirKeysOneByOne(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		b.commit(plainWrite(0, putOp("k", strings.Repeat("a", watches.PieceBytes))), plainWrite(1, putOp("k", "b")))
		w := b.watch(watchRequest(flotillav1.WatchFrom_STATE, 0, 0, 1))
		synctest.Wait() // The first response is now blocked in Send.
		b.commit(plainWrite(0, putOp("k", "c")))
		w.expect("0 BEGIN @1", "0 STATE_END @1 PUT k=32768 bytes@1", "0 CHANGES @2 PUT k=c@2")
		w.expect("1 BEGIN @1", "1 STATE_END @1 PUT k=b@1")
		b.commit(plainWrite(1, putOp("k", "d")))
		w.expect("1 CHANGES @2 PUT k=d@2")
		w.stop()
		w = b.watch(watchRequest(flotillav1.WatchFrom_STATE, 0, 0, 1))
		if parts := w.next(); len(parts) != 4 {
			t.Errorf("the first message has only the parts %q, want 4 parts", parts)
		}
		w.stop()
	})
}

// TestAWatchThatDoesNotTakeTheKeysEnds checks that a client which does not read cannot hold a
// view for long.
func TestAWatchThatDoesNotTakeTheKeysEnds(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		w := b.watch(watchRequest(flotillav1.WatchFrom_STATE, 0, 0))
		time.Sleep(watches.PageTimeout + time.Second)
		if err := <-w.result; err == nil || !strings.Contains(err.Error(), "in time") {
			t.Errorf("the stream ended with %v, want an error that the client did not read in time", err)
		}
	})
}

func TestAWatchEndsAtADeposedLeader(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		w := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		w.expect("0 BEGIN @0")
		b.host.withLock(func() { b.host.leader = 9 })
		startedAt := time.Now()
		w.expect("NOT_LEADER 9")
		if elapsed := time.Since(startedAt); elapsed > 2*watchLeaderCheckInterval {
			t.Errorf("the watch ended %v after the change of leader, want at most two leader checks", elapsed)
		}
		if err := <-w.result; err != nil {
			t.Errorf("the stream ended with %v, want nil", err)
		}
		b.host.withLock(func() { b.host.leader = selfNode })
		w = b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		if w.next()[0] != "0 BEGIN @0" {
			t.Error("a new watch does not begin")
		}
		key := raft.ReplicaKey{Group: testGroup, Replica: 1}
		b.server.RemoveGroup(key)
		w.expect("NOT_LEADER 0")
	})
}

// TestAWatchEndsWhereTheQuorumIsLost checks that a watch ends when the quorum is lost, even if the leader of an idle
// group sends no heartbeats and so does not notice that it is isolated.
func TestAWatchEndsWhereTheQuorumIsLost(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		w := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		w.expect("0 BEGIN @0")
		b.quorumLost.Store(true)
		startedAt := time.Now()
		w.expect("NO_QUORUM 0")
		if elapsed := time.Since(startedAt); elapsed > 2*watchLeaderCheckInterval {
			t.Errorf("the watch ended %v after the quorum was lost, want at most two leader checks", elapsed)
		}
		b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0)).expect("NO_QUORUM 0")
		b.quorumLost.Store(false)
		b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0)).expect("0 BEGIN @0")
	})
}

func TestClosingEndsWatches(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newTestServer(t, testGroup, nil)
		b.assignShards(0, 1)
		idleWatch, blockedWatch := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0)), b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		idleWatch.expect("0 BEGIN @0")
		synctest.Wait() // The first response of blockedWatch is now blocked in Send.
		b.server.Close()
		for _, w := range []*watchStream{idleWatch, blockedWatch} {
			if err := <-w.result; err == nil || !strings.Contains(err.Error(), "stopping") {
				t.Errorf("a watch ended with %v, want an error that the node is stopping", err)
			}
		}
		if got := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0)).next()[0]; got != "UNAVAILABLE 0" {
			t.Errorf("a watch of a closed server got %s, want UNAVAILABLE", got)
		}
	})
}

func TestWrongWatchesAreRefused(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		requestFor := func(key, prefix string, shards ...shardmap.ShardID) *flotillav1.WatchRequest {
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
			"key elsewhere":       requestFor("key3", "", 1-shardmap.Shard([]byte("key3"), 4)),
			"key in two shards":   requestFor("key3", "", 0, 1),
			"key and prefix":      requestFor("key3", "k", shardmap.Shard([]byte("key3"), 4)),
			"a prefix too long":   requestFor("", strings.Repeat("x", limits.KeyBytesMax+1), 0),
			"a key that is large": requestFor(strings.Repeat("x", limits.KeyBytesMax+1), "", 0),
		} {
			if got := b.watch(q).next()[0]; got != "INVALID 0" {
				t.Errorf("%s: the watch got %s, want INVALID", name, got)
			}
		}
	})
}

// TestAWatchGoesOnWhereTheShardMoves checks that the watch of a moving shard ends after it has reported all changes,
// and that the client can continue from that version at the new group.
func TestAWatchGoesOnWhereTheShardMoves(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		a.commit(plainWrite(0, putOp("k", "a")), plainWrite(0, putOp("k", "b")))
		sourceWatch := a.watch(watchRequest(flotillav1.WatchFrom_AFTER, 0 /* version */, 0, 1))
		sourceWatch.expect("0 BEGIN @0", "1 BEGIN @0", "0 CHANGES @2 PUT k=a@1 PUT k=b@2")
		w.beginMove(b, testGroup, 0, 1, 1)
		targetWatch := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0)) // This watch waits for the shard to arrive.
		sourceWatch.expect("0 MOVED @2 to 8")
		targetWatch.expect("0 BEGIN @2")
		a.commit(plainWrite(1, putOp("k", "c")))
		sourceWatch.expect("1 CHANGES @1 PUT k=c@1")
		w.waitUntil("the move is done", func() bool { return !b.isImporting(0) })
		b.commit(plainWrite(0, putOp("k", "d")))
		targetWatch.expect("0 CHANGES @3 PUT k=d@3")
		b.watch(watchRequest(flotillav1.WatchFrom_AFTER, 2 /* version */, 0)).expect("0 BEGIN @2", "0 CHANGES @3 PUT k=d@3")
		b.watch(watchRequest(flotillav1.WatchFrom_AFTER, 1 /* version */, 0)).expect("0 COMPACTED @2")
		a.watch(watchRequest(flotillav1.WatchFrom_AFTER, 2 /* version */, 0)).expect("0 MOVED @0 to 8")
		b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 1)).expect("1 MOVED @0 to 0")

		// The shard moves back. The old history of the first group does not count.
		w.beginMove(a, otherGroup, 0, 2, 2)
		targetWatch.expect("0 MOVED @3 to 7")
		w.waitUntil("the move is done", func() bool { return !a.isImporting(0) })
		a.commit(plainWrite(0, putOp("k", "e")))
		a.watch(watchRequest(flotillav1.WatchFrom_AFTER, 2 /* version */, 0)).expect("0 COMPACTED @3")
		a.watch(watchRequest(flotillav1.WatchFrom_AFTER, 3 /* version */, 0)).expect("0 BEGIN @3", "0 CHANGES @4 PUT k=e@4")
		sourceWatch.stop()
	})
}

// TestAWatchOfAShardThatDoesNotArriveEnds checks that a watch waits only a limited time for an import, and stops
// waiting when the import is refused.
func TestAWatchOfAShardThatDoesNotArriveEnds(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		w.intercept(func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool { return true })
		w.beginMove(b, testGroup, 0, 1, 1)
		w.beginMove(b, testGroup, 1, 2, 1)
		startedAt := time.Now()
		targetWatch := b.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0, 1))
		time.Sleep(watches.ImportWaitMax / 2)
		importRecord := b.shard(1)
		b.commit(&machine.MoveEntry{Kind: machine.MoveRefuse, Shard: 1, ID: importRecord.Migration, Generation: 1, Attempt: 1, Peer: testGroup})
		targetWatch.expect("1 MOVED @0 to 7")
		if elapsed := time.Since(startedAt); elapsed > watches.ImportWaitMax*3/4 {
			t.Errorf("the watch waited %v for a refused import", elapsed)
		}
		targetWatch.expect("0 MOVED @0 to 7")
		if elapsed := time.Since(startedAt); elapsed < watches.ImportWaitMax || elapsed > watches.ImportWaitMax+2*watchHeartbeatInterval {
			t.Errorf("the watch waited %v for the import, want about watches.ImportWaitMax", elapsed)
		}
		if err := <-targetWatch.result; err != nil {
			t.Errorf("the stream ended with %v, want nil", err)
		}
	})
}

// TestALateWatchGetsAllEventsOfAShardThatLeft checks that a slow watch gets all changes before it
// ends.
func TestALateWatchGetsAllEventsOfAShardThatLeft(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		slowWatch := a.watch(watchRequest(flotillav1.WatchFrom_NOW, 0, 0))
		slowWatch.expect("0 BEGIN @0")
		synctest.Wait()
		value := strings.Repeat("x", watches.PieceBytes/2)
		for range 10 {
			a.commit(plainWrite(0, putOp("k", value)))
		}
		w.beginMove(b, testGroup, 0, 1, 1)
		w.waitUntil("the move is done", func() bool { return !b.isImporting(0) })
		lastPart := ""
		for lastPart != "0 MOVED @10 to 8" {
			parts := slowWatch.next()
			lastPart = parts[len(parts)-1]
			if !strings.HasPrefix(lastPart, "0 CHANGES") && lastPart != "0 MOVED @10 to 8" {
				t.Fatalf("the watch sent %q, want changes and then MOVED at version 10", parts)
			}
		}
	})
}
