package shardkv

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/moves"
	"github.com/flotilla-kv/flotilla/shardkv/internal/wireform"
)

// twoGroups holds the servers of two groups that can reach each other.
type twoGroups struct {
	*testing.T
	byID  map[raft.GroupID]*testServer
	pulls sync.WaitGroup

	// mu guards the field below.
	mu sync.Mutex
	// interceptor may change the response to a pull request, or drop it by returning true. Calls may run concurrently.
	interceptor func(*flotillav1.PullRequest, *flotillav1.PullResponse) (isLost bool)
}

// serveTwo runs a test in virtual time with two servers. Server a has testGroup, with shards 0 and 1. Server b has
// otherGroup, without shards.
func serveTwo(t *testing.T, test func(w *twoGroups, a, b *testServer), optionChanges ...func(*Options)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		w := &twoGroups{T: t}
		a, b := newTestServer(t, testGroup, w.pull, optionChanges...), newTestServer(t, otherGroup, w.pull, optionChanges...)
		w.byID = map[raft.GroupID]*testServer{testGroup: a, otherGroup: b}
		defer w.pulls.Wait()
		defer a.server.Close()
		defer b.server.Close()
		a.assignShards(0, 1)
		b.assignShards()
		test(w, a, b)
	})
}

// pull sends a request to the other group, with a delay of 1 ms in each direction.
func (w *twoGroups) pull(q *flotillav1.PullRequest, done func(*flotillav1.PullResponse)) {
	w.pulls.Go(func() {
		time.Sleep(time.Millisecond)
		r, err := w.byID[raft.GroupID(q.GetGroup())].server.Pull(context.Background(), q)
		w.mu.Lock()
		interceptor := w.interceptor
		w.mu.Unlock()
		if err != nil || (interceptor != nil && interceptor(q, r)) {
			r = nil
		}
		time.Sleep(time.Millisecond)
		done(r)
	})
}

func (w *twoGroups) intercept(interceptor func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.interceptor = interceptor
}

// beginMove starts a move of a shard.
func (w *twoGroups) beginMove(target *testServer, source raft.GroupID, shard shardmap.ShardID, id machine.MigrationID, generation uint64) {
	w.Helper()
	c := &machine.MoveEntry{Kind: machine.MoveBeginImport, Shard: shard, ID: id, Generation: generation, Attempt: 1, Peer: source}
	if res, _ := target.host.commit(machine.EncodeCommand(c)); res.Err != nil || res.Value.(*machine.Answer).Refused != machine.CodeOK {
		w.Fatalf("the import was refused: %+v", res)
	}
}

// fillTwoPages gives shard 0 more than one page. Otherwise the target of a move would ask for the hand-off right after the
// first page, without a round of changes.
func (b *testServer) fillTwoPages() {
	b.Helper()
	for _, suffix := range []string{"large1", "large2"} {
		put := machine.Op{Kind: machine.OpPut, Key: []byte(taggedKey(suffix)), Value: make([]byte, moves.PageBytesDefault)}
		b.wantCommit(plainWrite(0, put), machine.CodeOK)
	}
}

func (b *testServer) shard(id shardmap.ShardID) machine.ShardRecord {
	b.host.mu.Lock()
	defer b.host.mu.Unlock()
	return b.host.replica.shard(id)
}

// isImporting reports whether the group still has a record of an import.
func (b *testServer) isImporting(id shardmap.ShardID) bool {
	_, ok := b.host.replica.machine.currentMoves().FindImport(id)
	return ok
}

func (w *twoGroups) waitUntil(what string, done func() bool) {
	w.Helper()
	for range 3000 {
		if done() {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
	w.Fatalf("timed out waiting until %s", what)
}

// incrementUntil increments a key until stop is closed, and follows the key's shard between the groups. Retries keep
// their sequence number.
func (w *twoGroups) incrementUntil(client uint64, key string, stop <-chan struct{}) (ackCount int) {
	group := testGroup
	for seq := uint64(1); ; seq++ {
		for {
			select {
			case <-stop:
				return ackCount
			default:
			}
			q := &flotillav1.Request{Id: seq, Group: uint64(group), TimeoutMs: 1000, Session: &flotillav1.Session{ClientId: client, BirthMs: bubbleStartMs, Seq: seq, Lowest: seq}, Ops: []*flotillav1.Op{wireIncr(key)}}
			r, err := w.byID[group].server.Do(context.Background(), q)
			time.Sleep(time.Duration(rand.IntN(3)) * time.Millisecond)
			switch {
			case err == nil && r.GetCode() == flotillav1.Code_MOVED && r.GetGroup() != uint64(testGroup+otherGroup-group):
				w.Errorf("group %d says that the shard is at group %d", group, r.GetGroup())
				return ackCount
			case err != nil || r.GetCode() == flotillav1.Code_MOVED:
				group = testGroup + otherGroup - group
				continue
			case r.GetCode() == flotillav1.Code_BUSY:
				continue
			}
			if r.GetCode() != flotillav1.Code_OK {
				w.Errorf("an increment got %v %s", r.GetCode(), r.GetMessage())
				return ackCount
			}
			ackCount++
			break
		}
	}
}

func wireIncr(key string) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Incr{Incr: &flotillav1.Incr{Key: []byte(key), By: 1}}}
}

// bubbleStartMs is the time at which a synctest bubble starts, in Unix milliseconds.
var bubbleStartMs = time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC).UnixMilli()

// TestAShardMovesUnderItsWriters moves a shard back and forth while clients increment. No
// increment may be lost or count twice.
func TestAShardMovesUnderItsWriters(t *testing.T) {
	for _, test := range []struct {
		name        string
		interceptor func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool
	}{
		{"quiet", nil},
		{"answers are lost", func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool { return rand.IntN(3) == 0 }},
		{"a byte is flipped", func(_ *flotillav1.PullRequest, r *flotillav1.PullResponse) bool {
			if len(r.GetPacked()) > 0 && rand.IntN(2) == 0 {
				r.Packed[len(r.Packed)-1] ^= 1
			}
			return false
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			serveTwo(t, func(w *twoGroups, a, b *testServer) {
				key := keyIn(0)
				for i := range 300 {
					if k := fmt.Sprint("fill", i); shardmap.Shard([]byte(k), 4) == 0 {
						a.wantCode(a.do(newRequest(wirePut(k, "v"))), flotillav1.Code_OK)
					}
				}
				w.intercept(test.interceptor)
				stop := make(chan struct{})
				ackCounts := make(chan int)
				const callers = 5
				for i := range callers {
					go func() { ackCounts <- w.incrementUntil(uint64(i+1), key, stop) }()
				}
				for id := machine.MigrationID(1); id <= 4; id++ {
					source, target := a, b
					if id%2 == 0 {
						source, target = b, a
					}
					w.beginMove(target, source.id, 0, id, uint64(id))
					w.waitUntil("the target serves the shard, and the source has deleted it", func() bool {
						return target.shard(0).State == machine.ShardOwned && !target.isImporting(0) && source.shard(0).State == machine.ShardAbsent
					})
				}
				close(stop)
				sum := 0
				for range callers {
					sum += <-ackCounts
				}
				n := a.wantCode(a.do(newRequest(wireIncr(key))), flotillav1.Code_OK).Results[0].Number
				if int(n) != sum+1 || sum == 0 {
					t.Fatalf("%d increments were acknowledged, but the key's value was %d; want the same number, above 0", sum, n-1)
				}
			})
		})
	}
}

// TestADamageThatPassesTheChecksumIsNotServed checks that a damaged copy is made again, and that the source takes the
// shard back after the third failed attempt.
func TestADamageThatPassesTheChecksumIsNotServed(t *testing.T) {
	for _, test := range []struct {
		name string
		// damagedAttempts is the number of attempts that the test damages.
		damagedAttempts int
		wantOwner       raft.GroupID
	}{
		{name: "once", damagedAttempts: 1, wantOwner: otherGroup},
		{name: "always", damagedAttempts: 3, wantOwner: testGroup},
	} {
		t.Run(test.name, func(t *testing.T) {
			serveTwo(t, func(w *twoGroups, a, b *testServer) {
				a.wantCode(a.do(newRequest(wirePut(keyIn(0), "v"))), flotillav1.Code_OK)
				attemptsToDamage := test.damagedAttempts
				w.intercept(func(q *flotillav1.PullRequest, r *flotillav1.PullResponse) bool {
					if q.Want == flotillav1.PullRequest_WANT_SCAN && len(r.GetPacked()) > 0 && attemptsToDamage > 0 {
						attemptsToDamage--
						r.Packed[len(r.Packed)-1] ^= 1 // This is the value.
						r.Checksum = wireform.PageChecksum(r)
					}
					return false
				})
				w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
				w.waitUntil("the expected group serves the shard", func() bool {
					return w.byID[test.wantOwner].shard(0).State == machine.ShardOwned && w.byID[testGroup+otherGroup-test.wantOwner].shard(0).State != machine.ShardImporting
				})
				q := newRequest(wireGet(keyIn(0)))
				q.Group = uint64(test.wantOwner)
				owner := w.byID[test.wantOwner]
				if r := owner.wantCode(owner.do(q), flotillav1.Code_OK); string(r.Results[0].Value) != "v" {
					t.Fatalf("the owner returned %q, want v", r.Results[0].Value)
				}
				if g := owner.shard(0).Generation; g != uint64(map[raft.GroupID]int{otherGroup: 2, testGroup: 3}[test.wantOwner]) {
					t.Fatalf("the shard is served at generation %d, want 2 at the target or 3 at the source", g)
				}
			})
		})
	}
}

// TestACancelledMoveStays checks that a move can be cancelled before the hand-off, and that the shard then stays at the
// source.
func TestACancelledMoveStays(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		a.wantCode(a.do(newRequest(wirePut(keyIn(0), "v"))), flotillav1.Code_OK)
		a.fillTwoPages()
		w.intercept(func(q *flotillav1.PullRequest, _ *flotillav1.PullResponse) bool {
			return q.Want == flotillav1.PullRequest_WANT_HAND_OFF || q.Want == flotillav1.PullRequest_WANT_TOUCHED
		})
		w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
		time.Sleep(100 * time.Millisecond)
		cancel := &machine.MoveEntry{Kind: machine.MoveCancelImport, Shard: 0, ID: 1, Generation: 1, Attempt: 1}
		b.host.commit(machine.EncodeCommand(cancel))
		w.waitUntil("the import is gone", func() bool { return b.shard(0).State == machine.ShardAbsent })
		if r := a.shard(0); r.State != machine.ShardOwned || r.Generation != 1 {
			t.Fatalf("the source's record is %+v, want the shard owned at generation 1", r)
		}
		a.wantCode(a.do(newRequest(wirePut(keyIn(0), "w"))), flotillav1.Code_OK)
	})
}

// TestAnEarlyRequestWaitsUntilTheTargetServesTheShard checks that a request that reaches the target early waits until
// the target serves the shard. If that takes too long, the request is redirected to the source.
func TestAnEarlyRequestWaitsUntilTheTargetServesTheShard(t *testing.T) {
	for _, test := range []struct {
		name string
		// delay is how long the source delays the hand-off.
		delay time.Duration
		code  flotillav1.Code
	}{{"soon", leader.ArrivalWaitMax / 2, flotillav1.Code_OK}, {"late", 3 * leader.ArrivalWaitMax,
		flotillav1.Code_MOVED}} {
		t.Run(test.name, func(t *testing.T) {
			serveTwo(t, func(w *twoGroups, a, b *testServer) {
				a.wantCode(a.do(newRequest(wirePut(keyIn(0), "v"))), flotillav1.Code_OK)
				delayEnd := time.Now().Add(test.delay)
				a.fillTwoPages()
				w.intercept(func(q *flotillav1.PullRequest, _ *flotillav1.PullResponse) bool {
					return q.Want == flotillav1.PullRequest_WANT_TOUCHED && time.Now().Before(delayEnd)
				})
				w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
				for _, op := range []*flotillav1.Op{wireGet(keyIn(0)), wirePut(keyIn(0), "w")} {
					q := newRequest(op)
					q.Group = uint64(otherGroup)
					q.TimeoutMs = 5000
					if r := b.wantCode(b.do(q), test.code); test.code == flotillav1.Code_MOVED && r.GetGroup() != uint64(testGroup) {
						t.Errorf("the request was redirected to group %d, want the source", r.GetGroup())
					}
				}
			})
		})
	}
}

// TestAFollowerKeepsNoWrites checks that a follower refuses writes at once instead of holding them, because it might
// learn late that its group serves the shard.
func TestAFollowerKeepsNoWrites(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		w.intercept(func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool { return true })
		w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
		b.host.withLock(func() { b.host.leader, b.host.err = selfNode+1, multiraft.ErrNotLeader })
		startedAt := time.Now()
		q := newRequest(wirePut(keyIn(0), "v"))
		q.Group = uint64(otherGroup)
		b.wantCode(b.do(q), flotillav1.Code_NOT_LEADER)
		if elapsed := time.Since(startedAt); elapsed > 0 {
			t.Errorf("the refusal took %v, want no delay", elapsed)
		}
	})
}

// gateHost holds back entries of one kind, and everything that is proposed after them.
type gateHost struct {
	Host
	kind machine.MoveKind
	// beforeGatedEntry is called just before an entry of that kind is held back. It may be nil.
	beforeGatedEntry func()
	// mu guards the field below.
	mu          sync.Mutex
	heldEntries []func(failure error)
}

func (h *gateHost) Propose(g raft.GroupID, command []byte, done func(multiraft.Result)) {
	h.propose(command, done, func() { h.Host.Propose(g, command, done) })
}

func (h *gateHost) ProposeUrgent(g raft.GroupID, command []byte, done func(multiraft.Result)) {
	h.propose(command, done, func() { h.Host.ProposeUrgent(g, command, done) })
}

func (h *gateHost) propose(command []byte, done func(multiraft.Result), forward func()) {
	c, err := machine.DecodeCommand(command, nil)
	if err != nil {
		panic(err)
	}
	h.mu.Lock()
	m, isMoveEntry := c.(*machine.MoveEntry)
	isGated := isMoveEntry && m.Kind == h.kind
	mustHold := isGated || len(h.heldEntries) > 0
	if isMoveEntry && m.Kind == h.kind && h.beforeGatedEntry != nil {
		h.mu.Unlock()
		// Submit a request while Activate is being proposed.
		h.beforeGatedEntry()
		h.mu.Lock()
	}
	if mustHold {
		h.heldEntries = append(h.heldEntries, func(failure error) {
			if failure != nil {
				done(multiraft.Result{Err: failure})
				return
			}
			forward()
		})
	}
	h.mu.Unlock()
	if !mustHold {
		forward()
	}
}

func (h *gateHost) heldCount() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.heldEntries)
}

// open releases the held entries. If failure is not nil, the first entry fails with that error.
func (h *gateHost) open(failure error) {
	h.mu.Lock()
	entries := h.heldEntries
	h.heldEntries = nil
	h.mu.Unlock()
	for i, f := range entries {
		if i > 0 {
			failure = nil
		}
		f(failure)
	}
}

// TestWritesFollowActivate checks that writes follow Activate in the log, both those that already wait and those that
// arrive while it is proposed. Waiting reads get their responses when Activate is applied. If Activate is lost, the
// writes have no effect.
func TestWritesFollowActivate(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		gate := &gateHost{Host: b.host, kind: machine.MoveActivate}
		b.server.Attach(gate)
		var isHandOffDelayed atomic.Bool
		a.fillTwoPages()
		w.intercept(func(q *flotillav1.PullRequest, _ *flotillav1.PullResponse) bool {
			return q.Want == flotillav1.PullRequest_WANT_TOUCHED && isHandOffDelayed.Load()
		})
		isHandOffDelayed.Store(true)
		w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
		answers := make(map[string]*flotillav1.Response)
		var mu sync.Mutex
		var calls sync.WaitGroup
		startCall := func(name string, seq uint64, op *flotillav1.Op) {
			q := newRequest(op)
			q.Group = uint64(otherGroup)
			q.TimeoutMs = 5000
			if seq != 0 {
				q.Session = &flotillav1.Session{ClientId: 7, BirthMs: bubbleStartMs, Seq: seq, Lowest: 1}
			}
			calls.Go(func() {
				r := b.do(q)
				mu.Lock()
				defer mu.Unlock()
				answers[name] = r
			})
			synctest.Wait()
		}
		wantResponses := func(when string, wantCodes map[string]flotillav1.Code) {
			t.Helper()
			synctest.Wait()
			mu.Lock()
			defer mu.Unlock()
			for name, r := range answers {
				if code, ok := wantCodes[name]; !ok || r.GetCode() != code {
					t.Fatalf("%s, the request %q got %v %s; want the responses %v", when, name, r.GetCode(), r.GetMessage(), wantCodes)
				}
			}
			if len(answers) != len(wantCodes) {
				t.Fatalf("%s, %d requests have a response, want %d", when, len(answers), len(wantCodes))
			}
			clear(answers)
		}
		startCall("early", 1, wireIncr(keyIn(0)))
		startCall("read", 0, wireGet(keyIn(0)))
		wantResponses("before Activate", nil)
		gate.beforeGatedEntry = func() {
			gate.beforeGatedEntry = nil
			q := newRequest(wireIncr(keyIn(0)))
			q.Group = uint64(otherGroup)
			q.TimeoutMs = 5000
			q.Session = &flotillav1.Session{ClientId: 7, BirthMs: bubbleStartMs, Seq: 3, Lowest: 1}
			b.server.Submit(t.Context(), []*flotillav1.Request{q}, func(*flotillav1.Response) {})
			if n := gate.heldCount(); n != 0 {
				t.Errorf("%d entries are proposed before Activate, want 0", n)
			}
		}
		isHandOffDelayed.Store(false)
		w.waitUntil("Activate is proposed", func() bool { return gate.heldCount() > 0 })
		synctest.Wait()
		if n := gate.heldCount(); n != 3 {
			t.Fatalf("%d entries wait, want Activate and two writes", n)
		}
		startCall("behind", 2, wireIncr(keyIn(0)))
		if n := gate.heldCount(); n != 4 {
			t.Fatalf("%d entries wait, want Activate and three writes", n)
		}
		wantResponses("while Activate is not committed", nil)
		gate.open(multiraft.ErrNotLeader)
		wantResponses("when Activate is lost", map[string]flotillav1.Code{"early": flotillav1.Code_MOVED, "behind": flotillav1.Code_MOVED})

		startCall("again", 1, wireIncr(keyIn(0)))
		startCall("again too", 2, wireIncr(keyIn(0)))
		w.waitUntil("Activate is proposed again", func() bool { return gate.heldCount() > 0 })
		wantResponses("while the second Activate is not committed", nil)
		gate.open(nil)
		wantResponses("after Activate", map[string]flotillav1.Code{"read": flotillav1.Code_OK, "again": flotillav1.Code_OK, "again too": flotillav1.Code_OK})
		q := newRequest(wireGet(keyIn(0)))
		q.Group = uint64(otherGroup)
		if r := b.wantCode(b.do(q), flotillav1.Code_OK); string(r.Results[0].Value) != "2" {
			t.Errorf("got %q after two increments, want 2", r.Results[0].Value)
		}
		calls.Wait()
	})
}

// TestWritesDuringAHandOffAreRedirectedAtOnce checks that writes during the hand-off are redirected to the new group at
// once, without a log entry. If the hand-off is lost, the source accepts writes again.
func TestWritesDuringAHandOffAreRedirectedAtOnce(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		gate := &gateHost{Host: a.host, kind: machine.MoveHandOff}
		a.server.Attach(gate)
		wantRedirect := func(when string) {
			entriesBefore := a.host.committedEntries()
			r := a.wantCode(a.do(newRequest(wireIncr(keyIn(0)))), flotillav1.Code_MOVED)
			if r.GetGroup() != uint64(otherGroup) || a.host.committedEntries() != entriesBefore {
				t.Errorf("%s: the redirect took %d entries and names group %d, want no entry and the target", when, a.host.committedEntries()-entriesBefore, r.GetGroup())
			}
		}
		w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
		w.waitUntil("HandOff is proposed", func() bool { return gate.heldCount() > 0 })
		wantRedirect("before HandOff is lost")
		a.wantCode(a.do(newRequest(wireGet(keyIn(0)))), flotillav1.Code_OK) // The source still serves reads.
		gate.open(multiraft.ErrNotLeader)
		a.wantCode(a.do(newRequest(wireIncr(keyIn(0)))), flotillav1.Code_OK)
		w.waitUntil("HandOff is proposed again", func() bool { return gate.heldCount() > 0 })
		wantRedirect("before HandOff is committed")
		gate.open(nil)
		wantRedirect("afterwards")
	})
}

// slowHost delays the results of proposals that are not urgent.
type slowHost struct {
	*fakeHost
	pendingResults sync.WaitGroup
}

func (h *slowHost) Propose(g raft.GroupID, encoded []byte, done func(multiraft.Result)) {
	h.fakeHost.Propose(g, encoded, func(res multiraft.Result) {
		h.pendingResults.Go(func() {
			time.Sleep(moves.HandOffWait / 10)
			done(res)
		})
	})
}

func (h *slowHost) ProposeUrgent(g raft.GroupID, encoded []byte, done func(multiraft.Result)) {
	h.fakeHost.Propose(g, encoded, done)
}

// TestHandOffFollowsRequests checks that HandOff is proposed right after the next request for the shard, and that the
// response to that request names the new group. Without a request, HandOff is proposed after a short wait.
func TestHandOffFollowsRequests(t *testing.T) {
	for _, hasRequest := range []bool{true, false} {
		serveTwo(t, func(w *twoGroups, a, b *testServer) {
			host := &slowHost{fakeHost: a.host}
			defer host.pendingResults.Wait()
			a.server.Attach(host)
			a.fillTwoPages()
			writesBefore := a.host.proposedWrites()
			w.intercept(func(q *flotillav1.PullRequest, _ *flotillav1.PullResponse) bool {
				if q.Want == flotillav1.PullRequest_WANT_TOUCHED {
					a.wantCode(a.do(newRequest(wireIncr(keyIn(0)))), flotillav1.Code_OK)
				}
				return false
			})
			w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
			for began := time.Now(); !a.server.handOffs.HasWaiting(); time.Sleep(moves.HandOffWait / 100) {
				if time.Since(began) > time.Second {
					t.Fatal("no hand-off waits for a request")
				}
			}
			startedAt, entriesBefore := time.Now(), a.host.committedEntries()
			if hasRequest {
				r := a.wantCode(a.do(newRequest(wireIncr(keyIn(0)))), flotillav1.Code_OK)
				if r.GetGroup() != uint64(otherGroup) || a.host.committedEntries() != entriesBefore+2 {
					t.Errorf("the request and HandOff took %d entries, and the response names group %d; want 2 entries and the target", a.host.committedEntries()-entriesBefore, r.GetGroup())
				}
			}
			for a.shard(0).State != machine.ShardHandedOff {
				time.Sleep(moves.HandOffWait / 100)
			}
			if elapsed := time.Since(startedAt); hasRequest != (elapsed < moves.HandOffWait/2) || elapsed > 2*moves.HandOffWait {
				t.Errorf("the shard was handed off after %v (with a request: %t); want it right after a request, and otherwise after HandOffWait", elapsed, hasRequest)
			}
			w.waitUntil("the target serves the shard", func() bool { return b.shard(0).State == machine.ShardOwned })
			q := newRequest(wireGet(keyIn(0)))
			q.Group = uint64(otherGroup)
			if r, n := b.wantCode(b.do(q), flotillav1.Code_OK), a.host.proposedWrites()-writesBefore; string(r.Results[0].Value) != fmt.Sprint(n) {
				t.Errorf("after %d increments the key's value is %s, want the same number", n, r.Results[0].Value)
			}
		})
	}
}

// newLeaderHost acts like a newly elected leader: it applies the last entry only when a read asks for a read index.
type newLeaderHost struct {
	Host
	applyLastEntry func()
}

func (h *newLeaderHost) Leader(g raft.GroupID) (raft.Member, raft.Term, bool) {
	leader, term, ok := h.Host.Leader(g)
	return leader, term + 1, ok
}

func (h *newLeaderHost) ReadIndex(g raft.GroupID, options multiraft.ReadOptions, done func(raft.Index, error)) {
	h.applyLastEntry()
	h.Host.ReadIndex(g, options, done)
}

// TestAnOldStateSendsNoClientAway checks that a new leader does not redirect clients based on stale state, because the
// shard may have come back.
func TestAnOldStateSendsNoClientAway(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		// Hold Activate back, so that the shard stays handed off.
		b.server.Attach(&gateHost{Host: b.host, kind: machine.MoveActivate})
		w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
		w.waitUntil("the shard is handed off", func() bool { return a.shard(0).State == machine.ShardHandedOff })
		record := a.shard(0)
		entriesBefore := a.host.committedEntries()
		r := a.wantCode(a.do(newRequest(wireIncr(keyIn(0)))), flotillav1.Code_MOVED)
		if r.GetGroup() != uint64(otherGroup) || a.host.committedEntries() != entriesBefore {
			t.Errorf("the redirect took %d entries and names group %d, want no entry and the target", a.host.committedEntries()-entriesBefore, r.GetGroup())
		}
		a.server.Attach(&newLeaderHost{a.host, func() {
			a.host.commit(machine.EncodeCommand(&machine.MoveEntry{Kind: machine.MoveTakeBack, ID: record.Migration, Generation: record.Generation, Peer: record.Peer}))
		}})
		a.wantCode(a.do(newRequest(wireIncr(keyIn(0)))), flotillav1.Code_OK)
	})
}

// TestWhatIsStoredIsReadBack damages the target's copy in the store. The comparison of the pages must find that before the
// source deletes its copy.
func TestWhatIsStoredIsReadBack(t *testing.T) {
	for _, test := range []struct {
		name         string
		damage       func(sh machine.ShardRecord) (key, value []byte)
		wantDetected bool
	}{
		{name: "as it was"},
		{name: "a value is replaced", wantDetected: true, damage: func(sh machine.ShardRecord) (key, value []byte) {
			return machine.AppendValueKey(nil, 0, sh.Incarnation, []byte(keyIn(0))), encodeRecord(1, "")
		}},
		{name: "a key is there that nobody wrote", wantDetected: true, damage: func(sh machine.ShardRecord) (key, value []byte) {
			return machine.AppendValueKey(nil, 0, sh.Incarnation, []byte("nobody's")), encodeRecord(1, "")
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			serveComparedMove(t, machine.ByPages, func(w *comparedMove) {
				a, b := w.source, w.target
				w.put(keyIn(0) + "{" + keyIn(0) + "}")
				w.runUntilServed()
				q := newRequest(wirePut(keyIn(0)+"{"+keyIn(0)+"}", "written since"))
				q.Group = uint64(otherGroup)
				b.wantCode(b.do(q), flotillav1.Code_OK)
				if test.damage != nil {
					b.host.withLock(func() {
						batch := b.host.replica.replica.NewBatch()
						batch.Set(test.damage(b.host.replica.shard(0)))
						batch.SetApplied(b.host.replica.index, 1, raft.Membership{})
						if err := batch.Commit(); err != nil {
							t.Error(err)
						}
					})
				}
				w.intercept(nil)
				time.Sleep(10 * time.Second)
				if isDeleted := a.shard(0).State == machine.ShardAbsent; isDeleted == test.wantDetected {
					t.Fatalf("the source's copy is deleted: %v, want %v", isDeleted, !test.wantDetected)
				}
				if status, importing := b.host.replica.machine.currentMoves().FindImport(0); importing != test.wantDetected || status.Import.Unequal != test.wantDetected {
					t.Fatalf("the target still imports: %v, with %+v; want an unfinished, unequal import only if the copy was damaged", importing, status.Import)
				}
			})
		})
	}
}

// TestRequestsWaitingForAShardAreAnsweredOnClose checks that waiting requests get a response when the
// server closes.
func TestRequestsWaitingForAShardAreAnsweredOnClose(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		w.intercept(func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool { return true })
		w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
		responses := make(chan *flotillav1.Response, 1)
		q := newRequest(wireGet(keyIn(0)))
		q.Group = uint64(otherGroup)
		b.server.Submit(w.Context(), []*flotillav1.Request{q}, func(r *flotillav1.Response) { responses <- r })
		b.server.Close()
		b.wantCode(<-responses, flotillav1.Code_UNAVAILABLE)
	})
}
