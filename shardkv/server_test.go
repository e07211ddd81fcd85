package shardkv

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/reads"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// fakeHost is a group of one replica that commits at once, unless a test stalls it. Its clock is the test's clock plus
// clockSkew.
type fakeHost struct {
	// mu guards the fields below.
	mu      sync.Mutex
	replica *testReplica
	leader  raft.NodeID
	// err, if set, is the result of all proposals and reads.
	err error
	// stalled is true if proposals and reads never complete.
	stalled    bool
	entryCount int
	// commands holds all proposed commands, including those that failed.
	commands       []machine.Command
	readIndexCalls []multiraft.ReadOptions
	// clockSkew is how far the clock is ahead, in milliseconds.
	clockSkew atomic.Int64
	// clockStepBack is how far the clock steps back just before each entry gets its timestamp.
	clockStepBack time.Duration
}

const selfNode raft.NodeID = 4

func (h *fakeHost) Propose(_ raft.GroupID, encoded []byte, done func(multiraft.Result)) {
	result, answered := h.commit(encoded)
	if answered {
		done(result)
	}
}

func (h *fakeHost) ProposeUrgent(g raft.GroupID, encoded []byte, done func(multiraft.Result)) {
	h.Propose(g, encoded, done)
}

func (h *fakeHost) commit(encoded []byte) (_ multiraft.Result, answered bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	c, err := machine.DecodeCommand(encoded, nil)
	if err != nil {
		panic(err)
	}
	h.commands = append(h.commands, c)
	if h.err != nil || h.stalled {
		return multiraft.Result{Err: h.err}, !h.stalled
	}
	h.clockSkew.Add(-h.clockStepBack.Milliseconds())
	stamp := h.GroupClock(0)
	if preface := h.replica.machine.Preface(stamp); preface != nil {
		first, _ := machine.DecodeCommand(preface, nil)
		h.entryCount++
		h.replica.apply(stamp, first)
	}
	h.entryCount++
	return multiraft.Result{Value: h.replica.apply(stamp, c)[0], Index: h.replica.index, Term: 1}, true
}

func (h *fakeHost) ReadIndex(_ raft.GroupID, options multiraft.ReadOptions, done func(raft.Index, error)) {
	h.mu.Lock()
	h.readIndexCalls = append(h.readIndexCalls, options)
	index, err, stalled := h.replica.index, h.err, h.stalled
	h.mu.Unlock()
	if !stalled {
		done(index, err)
	}
}

func (h *fakeHost) Leader(raft.GroupID) (raft.Member, raft.Term, bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return raft.Member{Replica: 1, Node: h.leader}, 1, h.leader != 0
}

func (h *fakeHost) GroupClock(raft.GroupID) int64 { return time.Now().UnixMilli() + h.clockSkew.Load() }

func (h *fakeHost) withLock(change func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	change()
}

// proposedWrites counts the writes that were proposed.
func (h *fakeHost) proposedWrites() (n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, c := range h.commands {
		if _, ok := c.(*machine.Write); ok {
			n++
		}
	}
	return n
}

func (h *fakeHost) committedEntries() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.entryCount
}

// testServer is a server on top of a fakeHost. Its group usually has shards 0 and 1 of 4.
type testServer struct {
	*testing.T
	id     raft.GroupID
	host   *fakeHost
	server *Server
	disk   *statestore.Model
	// quorumLost is true if the group has lost its quorum.
	quorumLost atomic.Bool
	// level is the cluster's feature level.
	level atomic.Uint32
}

// withServer runs a test with a server, in a synctest bubble.
func withServer(t *testing.T, test func(t *testing.T, b *testServer)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		b := newTestServer(t, testGroup, nil)
		defer b.server.Close()
		b.assignShards(0, 1)
		test(t, b)
	})
}

// newTestServer returns a server whose group has no shards yet.
func newTestServer(t *testing.T, id raft.GroupID, pull func(*flotillav1.PullRequest, func(*flotillav1.PullResponse)), optionChanges ...func(*Options)) *testServer {
	t.Helper()
	b := &testServer{T: t, id: id, disk: statestore.NewModel()}
	options := Options{
		Pull:      pull,
		Cores:     2,
		ClusterID: func() string { return "cluster" },
		Self:      func() raft.NodeID { return selfNode },
		Shards:    func() int { return 4 },
		Address:   func(id raft.NodeID) string { return fmt.Sprintf("node%d:7000", id) },
		HasQuorum: func(raft.GroupID) bool { return !b.quorumLost.Load() },
		Level:     b.level.Load,
	}
	for _, f := range optionChanges {
		f(&options)
	}
	b.level.CompareAndSwap(0, protocol.Serving)
	b.server = NewServer(options)
	r := newTestReplica(t, statestore.OpenModel(b.disk, nil), testGroup, b.server.NewStateMachine(id))
	b.host = &fakeHost{replica: r, leader: selfNode}
	b.server.Attach(b.host)
	return b
}

// assignShards gives the group its shards.
func (b *testServer) assignShards(shards ...shardmap.ShardID) {
	b.Helper()
	b.server.Birth(b.id, shards, 1, func(err error) {
		if err != nil {
			b.Fatal(err)
		}
	})
}

// keyIn returns a key that belongs to the shard.
func keyIn(shard shardmap.ShardID) string {
	for i := 0; ; i++ {
		if key := fmt.Sprint("key", i); shardmap.Shard([]byte(key), 4) == shard {
			return key
		}
	}
}

// newRequest returns a request for the group's shard 0.
func newRequest(ops ...*flotillav1.Op) *flotillav1.Request {
	return &flotillav1.Request{Id: 9, Group: uint64(testGroup), Ops: ops}
}

func (b *testServer) do(q *flotillav1.Request) *flotillav1.Response {
	b.Helper()
	r, err := b.server.Do(b.Context(), q)
	if err != nil || r.Id != q.Id {
		b.Fatalf("Do returned %v, %v; want a response with the request's ID", r, err)
	}
	return r
}

func (b *testServer) wantCode(r *flotillav1.Response, code flotillav1.Code) *flotillav1.Response {
	b.Helper()
	if r.Code != code {
		b.Fatalf("got %v %q, want %v", r.Code, r.Message, code)
	}
	return r
}

func TestWhatIsWrittenIsRead(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		key := keyIn(0)
		writeResponse := b.wantCode(b.do(newRequest(wirePut(key, "v"), wireGet(key))), flotillav1.Code_OK)
		if !writeResponse.Compared || len(writeResponse.Results) != 2 || string(writeResponse.Results[1].Value) != "v" || writeResponse.Results[0].Version != 1 {
			t.Fatalf("a put and a get returned %v, want the value v at version 1", writeResponse)
		}
		entriesBefore := b.host.committedEntries()
		r := b.wantCode(b.do(newRequest(wireGet(key))), flotillav1.Code_OK)
		if string(r.Results[0].Value) != "v" || r.Results[0].Version != 1 || !r.Results[0].Existed {
			t.Fatalf("a get returned %v, want the value v at version 1", r)
		}
		for value, wantCompared := range map[string]bool{"v": true, "w": false} {
			q := newRequest()
			q.Compares = []*flotillav1.Compare{{Target: flotillav1.Compare_VALUE, Key: []byte(key), Value: []byte(value)}}
			if r := b.wantCode(b.do(q), flotillav1.Code_OK); r.Compared != wantCompared || len(r.Results) != 0 {
				t.Errorf("the comparison with %s returned %v, want Compared = %t and no results", value, r, wantCompared)
			}
		}
		if b.host.committedEntries() != entriesBefore {
			t.Fatal("a read went through the log")
		}
	})
}

func TestReadsUseTheRequestedConsistency(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		for _, c := range []struct {
			q    *flotillav1.Request
			want multiraft.ReadOptions
		}{
			{&flotillav1.Request{}, multiraft.ReadOptions{}},
			{&flotillav1.Request{Consistency: flotillav1.Consistency_LEASE}, multiraft.ReadOptions{}},
			{&flotillav1.Request{Follower: true}, multiraft.ReadOptions{Follower: true}},
			{&flotillav1.Request{Consistency: flotillav1.Consistency_STALE, StalenessMs: 10}, multiraft.ReadOptions{Follower: true, Stale: 10 * time.Millisecond}},
		} {
			c.q.Group = uint64(testGroup)
			c.q.Ops = []*flotillav1.Op{wireGet(keyIn(0))}
			b.wantCode(b.do(c.q), flotillav1.Code_OK)
			if got := b.host.readIndexCalls[len(b.host.readIndexCalls)-1]; got != c.want {
				t.Errorf("the read %v asked for its index with %+v, want %+v", c.q, got, c.want)
			}
		}
	})
}

// TestWrongRequestsDoNotReachTheLog checks that invalid requests change nothing.
func TestWrongRequestsDoNotReachTheLog(t *testing.T) {
	key := []byte(keyIn(0))
	requestWith := func(change func(*flotillav1.Request)) *flotillav1.Request {
		q := newRequest(wirePut(string(key), "v"))
		change(q)
		return q
	}
	putWith := func(change func(*flotillav1.Put)) *flotillav1.Request {
		p := &flotillav1.Put{Key: key}
		change(p)
		return newRequest(&flotillav1.Op{Op: &flotillav1.Op_Put{Put: p}})
	}
	largestValue := make([]byte, limits.ValueBytesMax)
	tooLong := make([]byte, limits.StringBytesMax+1)
	invalidRequests := map[string]*flotillav1.Request{
		"empty key":                  newRequest(wirePut("", "v")),
		"long key":                   newRequest(wirePut(strings.Repeat("k", limits.KeyBytesMax+1), "v")),
		"long value":                 putWith(func(p *flotillav1.Put) { p.Value = tooLong }),
		"long expected value":        putWith(func(p *flotillav1.Put) { p.Expected = tooLong }),
		"large request":              newRequest(slices.Repeat([]*flotillav1.Op{wirePut(string(key), string(largestValue))}, limits.RequestBytesMax/limits.ValueBytesMax)...),
		"key of another shard":       newRequest(wirePut(keyIn(1), "v")),
		"read in another shard":      newRequest(wireGet(keyIn(1))),
		"compare in another shard":   requestWith(func(q *flotillav1.Request) { q.Compares = []*flotillav1.Compare{{Key: []byte(keyIn(1))}} }),
		"otherwise in another shard": requestWith(func(q *flotillav1.Request) { q.Otherwise = []*flotillav1.Op{wirePut(keyIn(1), "v")} }),
		"no such shard":              requestWith(func(q *flotillav1.Request) { q.Shard = 4 }),
		"far shard":                  requestWith(func(q *flotillav1.Request) { q.Shard = 1 << 63 }),
		"nothing":                    newRequest(),
		"empty op":                   newRequest(&flotillav1.Op{}),
		"nil op":                     newRequest(nil),
		"unknown condition":          putWith(func(p *flotillav1.Put) { p.Condition = 99 }),
		"unknown compare":            requestWith(func(q *flotillav1.Request) { q.Compares = []*flotillav1.Compare{{Target: 9, Key: key}} }),
		"negative ttl":               putWith(func(p *flotillav1.Put) { p.TtlMs = -1 }),
		"two expiries":               putWith(func(p *flotillav1.Put) { p.TtlMs, p.ExpireAtMs = 1, 1 }),
		"lowest above seq":           requestWith(func(q *flotillav1.Request) { q.Session = &flotillav1.Session{BirthMs: 1, Seq: 1, Lowest: 2} }),
		"outcome with ops":           requestWith(func(q *flotillav1.Request) { q.Outcome = &flotillav1.Outcome{BirthMs: 1, Seq: 1} }),
		"outcome of nothing":         {Group: uint64(testGroup), Outcome: &flotillav1.Outcome{}},
		"long clear":                 newRequest(&flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: &flotillav1.Clear{Start: largestValue[:limits.KeyBytesMax+2]}}}),
		"long scan":                  newRequest(&flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: &flotillav1.Scan{End: largestValue[:limits.KeyBytesMax+2]}}}),
		"too many ops":               requestWith(func(q *flotillav1.Request) { q.Ops = make([]*flotillav1.Op, limits.RequestOpsMax+1) }),
	}
	withServer(t, func(t *testing.T, b *testServer) {
		proposalsBefore := len(b.host.commands)
		for name, q := range invalidRequests {
			r := b.do(q)
			if r.Code != flotillav1.Code_INVALID || r.Message == "" {
				t.Errorf("%s: got %v %q, want INVALID with a message", name, r.Code, r.Message)
			}
		}
		if n := len(b.host.commands); n != proposalsBefore {
			t.Fatalf("%d commands were proposed, want none: %#v", n-proposalsBefore, b.host.commands[proposalsBefore:])
		}
		longestKey := keyIn(0) + strings.Repeat("\x00", limits.KeyBytesMax)
		for i := byte(0); shardmap.Shard([]byte(longestKey[:limits.KeyBytesMax]), 4) != 0; i++ {
			longestKey = string(i) + longestKey
		}
		b.wantCode(b.do(newRequest(wirePut(longestKey[:limits.KeyBytesMax], string(largestValue)))), flotillav1.Code_OK)
	})
}

func TestRefusalsSayWhichNodeToAsk(t *testing.T) {
	key := keyIn(0)
	for _, c := range []struct {
		name   string
		err    error
		leader raft.NodeID
		// quorumLost is true if the group has lost its quorum.
		quorumLost bool
		want       *flotillav1.Response
	}{
		{name: "another leads", err: &multiraft.NotLeaderError{Leader: raft.Member{Replica: 2, Node: 5}},
			want: &flotillav1.Response{Code: flotillav1.Code_NOT_LEADER, LeaderNode: 5, LeaderAddr: "node5:7000"}},
		{name: "nobody leads", err: &multiraft.NotLeaderError{}, want: &flotillav1.Response{Code: flotillav1.Code_NOT_LEADER}},
		{name: "this node led", err: &multiraft.NotLeaderError{Leader: raft.Member{Replica: 1, Node: selfNode}}, want: &flotillav1.Response{Code: flotillav1.Code_NOT_LEADER}},
		{name: "nobody can lead", err: &multiraft.NotLeaderError{}, quorumLost: true, want: &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM}},
		{name: "overload", err: multiraft.ErrBusy, want: &flotillav1.Response{Code: flotillav1.Code_BUSY}},
		{name: "gone", err: multiraft.ErrNoGroup, want: &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE}},
		{name: "stopped", err: multiraft.ErrStopped, want: &flotillav1.Response{Code: flotillav1.Code_UNAVAILABLE}},
		{name: "unknown", err: fmt.Errorf("group: %w", multiraft.ErrUnknown), want: &flotillav1.Response{Code: flotillav1.Code_UNKNOWN}},
		{name: "not confirmed", err: multiraft.ErrNoQuorum, want: &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM}},
	} {
		t.Run(c.name, func(t *testing.T) {
			withServer(t, func(t *testing.T, b *testServer) {
				b.host.withLock(func() { b.host.err = c.err })
				b.quorumLost.Store(c.quorumLost)
				for _, q := range []*flotillav1.Request{newRequest(wirePut(key, "v")), newRequest(wireGet(key))} {
					r := b.do(q)
					r.Id, r.Moment, r.Message = 0, 0, ""
					if !proto.Equal(r, c.want) {
						t.Errorf("got %v, want %v", r, c.want)
					}
				}
			})
		})
	}
}

func TestRequestsForOtherGroupsAndShardsAreRefused(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		otherGroupRead := newRequest(wireGet(keyIn(0)))
		otherGroupRead.Group = 99
		b.wantCode(b.do(otherGroupRead), flotillav1.Code_UNAVAILABLE)
		for _, op := range []*flotillav1.Op{wireGet(keyIn(3)), wirePut(keyIn(3), "v")} {
			q := newRequest(op)
			q.Shard = 3
			b.wantCode(b.do(q), flotillav1.Code_MOVED)
		}
		b.server.RemoveGroup(raft.ReplicaKey{Group: testGroup, Replica: 2})
		b.wantCode(b.do(newRequest(wireGet(keyIn(0)))), flotillav1.Code_OK)
		b.server.RemoveGroup(raft.ReplicaKey{Group: testGroup, Replica: 1})
		b.wantCode(b.do(newRequest(wireGet(keyIn(0)))), flotillav1.Code_UNAVAILABLE)
	})
}

// TestAReadChecksOwnershipInItsOwnState checks that a read's own view decides whether the group serves the shard.
// A read gets MOVED as soon as the store has the hand-off, even before ownedShards shows it. In a view from before
// the hand-off, the group still serves the shard.
func TestAReadChecksOwnershipInItsOwnState(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		key := keyIn(0)
		b.do(newRequest(wirePut(key, "v")))
		r := b.host.replica
		replica := &b.server.group(testGroup).reads
		var earlier reads.Source
		earlier.TakeView(replica, time.Now().UnixMilli())
		defer earlier.Close()
		move := machine.MoveEntry{Shard: 0, ID: 1, Generation: 1, Peer: otherGroup}
		if _, err := r.applyUnpublished(time.Now().UnixMilli(), entryWithKind(move, machine.MoveBeginExport), entryWithKind(move, machine.MoveHandOff)); err != nil {
			t.Fatal(err)
		}
		b.wantCode(b.do(newRequest(wireGet(key))), flotillav1.Code_MOVED)
		r.machine.Committed(r.index)
		b.wantCode(b.do(newRequest(wireGet(key))), flotillav1.Code_MOVED)
		get, _ := reads.New(replica, nil /* q */, &requests.Request{Read: machine.Query{Ops: []machine.Op{getOp(key)}}})
		if got := earlier.Answer(get, reads.Attempt{}).Response.GetResults(); len(got) != 1 || string(got[0].Value) != "v" {
			t.Errorf("the earlier view returns %v, want the value", got)
		}
	})
}

// TestTimeoutsSayWhatIsKnown checks when a stalled request times out, and with which code. A proposed write may still
// take effect, so it gets UNKNOWN. The message mentions the quorum only if that is lost.
func TestTimeoutsSayWhatIsKnown(t *testing.T) {
	for _, c := range []struct {
		name      string
		op        *flotillav1.Op
		hasQuorum bool
		want      flotillav1.Code
	}{
		{"a write that was proposed", wirePut(keyIn(0), "v"), true /* hasQuorum */, flotillav1.Code_UNKNOWN},
		{"a write without a quorum", wirePut(keyIn(0), "v"), false, flotillav1.Code_UNKNOWN},
		{"a read", wireGet(keyIn(0)), true, flotillav1.Code_UNAVAILABLE},
		{"a read without a quorum", wireGet(keyIn(0)), false, flotillav1.Code_NO_QUORUM},
	} {
		t.Run(c.name, func(t *testing.T) {
			withServer(t, func(t *testing.T, b *testServer) {
				b.host.withLock(func() { b.host.stalled = true })
				b.quorumLost.Store(!c.hasQuorum)
				for _, timeout := range []uint32{1, 50, 2000, 20_000, 0} {
					q := newRequest(c.op)
					q.TimeoutMs = timeout
					startedAt := time.Now()
					r := b.wantCode(b.do(q), c.want)
					limit := max(time.Duration(timeout)*time.Millisecond, 2*wheelTick)
					if timeout == 0 {
						limit = timeoutDefault
					}
					if elapsed := time.Since(startedAt); elapsed > limit || elapsed < limit/2 {
						t.Errorf("a request with a timeout of %d ms ended after %v, want %v to %v", timeout, elapsed, limit/2, limit)
					}
					if strings.Contains(r.Message, "no quorum") == c.hasQuorum {
						t.Errorf("the message says %q; want it to mention the quorum exactly if that is lost", r.Message)
					}
				}
			})
		})
	}
}

// TestRedirectEndsOnlyRepeatableRequests checks that a write without a session gets its full time, and so do the
// requests of other groups.
func TestRedirectEndsOnlyRepeatableRequests(t *testing.T) {
	command := func(name string) *flotillav1.Op { return redisReadRequest(name).Ops[0] }
	for _, c := range []struct {
		name                   string
		op                     *flotillav1.Op
		hasSession, otherGroup bool
		wantEarly              bool
	}{
		{name: "a read", op: wireGet(keyIn(0)), wantEarly: true},
		{name: "a write with a session", op: wirePut(keyIn(0), "v"), hasSession: true, wantEarly: true},
		{name: "a write without a session", op: wirePut(keyIn(0), "v")},
		{name: "a command with a session", op: command("incr"), hasSession: true, wantEarly: true},
		{name: "a command without a session", op: command("incr")},
		{name: "a read of another group", op: wireGet(keyIn(0)), otherGroup: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			withServer(t, func(t *testing.T, b *testServer) {
				b.level.Store(protocol.Highest)
				time.Sleep(time.Second)
				b.host.withLock(func() { b.host.stalled = true })
				q := newRequest(c.op)
				if c.hasSession {
					q.Session = &flotillav1.Session{ClientId: 1, BirthMs: time.Now().UnixMilli(), Seq: 1, Lowest: 1}
				}
				group := raft.GroupID(q.Group)
				if c.otherGroup {
					group++
				}
				time.AfterFunc(time.Second, func() { b.server.Redirect(group) })
				startedAt := time.Now()
				b.do(q)
				if elapsed := time.Since(startedAt); (elapsed < 2*time.Second) != c.wantEarly {
					t.Errorf("the request ended after %v; want an early end: %t", elapsed, c.wantEarly)
				}
			})
		})
	}
}

// TestALateAnswerIsDropped checks that a request that has timed out gets no second response when its write commits.
func TestALateAnswerIsDropped(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		host := &lateHost{Host: b.host}
		b.server.Attach(host)
		q := newRequest(wirePut(keyIn(0), "v"))
		q.TimeoutMs = 100
		answerCount := 0
		b.server.Submit(t.Context(), []*flotillav1.Request{q}, func(r *flotillav1.Response) {
			answerCount++
			b.wantCode(r, flotillav1.Code_UNKNOWN)
		})
		time.Sleep(time.Second) // The time is virtual.
		synctest.Wait()
		host.release()
		synctest.Wait()
		if answerCount != 1 {
			t.Fatalf("the request got %d answers, want 1", answerCount)
		}
		if r := b.do(newRequest(wireGet(keyIn(0)))); string(r.Results[0].Value) != "v" {
			t.Fatal("the write that timed out was not applied when its entry committed")
		}
	})
}

// lateHost holds proposals back until release is called.
type lateHost struct {
	Host
	held []func()
}

func (h *lateHost) Propose(g raft.GroupID, command []byte, done func(multiraft.Result)) {
	h.held = append(h.held, func() { h.Host.Propose(g, command, done) })
}

func (h *lateHost) release() {
	for _, propose := range h.held {
		propose()
	}
}

// TestALeaderCommitsItsTimeFirst checks that a leader does not return a key that has expired by
// its clock. It commits the time before it answers such a read, and not for a key that is still valid.
func TestALeaderCommitsItsTimeFirst(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		key := keyIn(0)
		b.do(newRequest(&flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte(key), Value: []byte("v"), TtlMs: 55}}}))
		time.Sleep(54 * time.Millisecond)
		entriesBefore := b.host.committedEntries()
		if r := b.do(newRequest(wireGet(key))); r.Results[0].Status != flotillav1.Result_DONE {
			t.Fatal("the key expired too early")
		}
		if b.host.committedEntries() != entriesBefore {
			t.Fatal("the time was committed although the key has not expired")
		}
		time.Sleep(2 * time.Millisecond)
		if r := b.do(newRequest(wireGet(key))); r.Results[0].Status != flotillav1.Result_ABSENT {
			t.Fatalf("a get of the expired key returned %v, want ABSENT", r.Results[0])
		}
		if b.host.committedEntries() != entriesBefore+1 {
			t.Fatalf("the read of the expired key committed %d entries, want 1", b.host.committedEntries()-entriesBefore)
		}
	})
}

// TestTheLeaderCommitsTheTimeWhenKeysExpire checks that the leader commits the time when keys are due to expire, and only then.
func TestTheLeaderCommitsTheTimeWhenKeysExpire(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		for i := range 200 {
			key := fmt.Sprintf("{%s}%d", keyIn(0), i)
			b.do(newRequest(&flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: []byte(key), TtlMs: 1000}}}))
		}
		entriesBefore := b.host.committedEntries()
		b.host.withLock(func() { b.host.leader = 5 })
		time.Sleep(2 * time.Second)
		synctest.Wait()
		if n := b.host.committedEntries(); n != entriesBefore {
			t.Fatalf("a follower committed %d entries, want 0", n-entriesBefore)
		}
		b.host.withLock(func() { b.host.leader = selfNode })
		time.Sleep(2 * dueCheckInterval)
		synctest.Wait()
		if n := b.host.committedEntries(); n != entriesBefore+4 {
			t.Fatalf("the leader committed %d entries to remove 200 expired keys, want 4", n-entriesBefore)
		}
		if d, err := machine.Digest(b.host.replica.replica, 0); err != nil || d.Keys != 0 {
			t.Fatalf("the shard's digest is %+v (error %v), want no keys", d, err)
		}
		time.Sleep(time.Hour)
		synctest.Wait()
		if n := b.host.committedEntries(); n != entriesBefore+4 {
			t.Fatalf("an idle group committed %d entries, want 0", n-entriesBefore-4)
		}
	})
}

func TestAnIdleGroupEndsExpiredSessions(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		q := newRequest(wirePut(keyIn(0), "v"))
		q.Session = &flotillav1.Session{ClientId: 1, BirthMs: time.Now().UnixMilli(), Seq: 1, Lowest: 1}
		b.wantCode(b.do(q), flotillav1.Code_OK)
		time.Sleep(time.Hour + sessionEndDelay/2)
		if r := b.wantCode(b.do(q), flotillav1.Code_OK); !r.Replayed {
			t.Fatal("the repeated write was not answered from the session's record")
		}
		time.Sleep(sessionEndDelay)
		if d, err := machine.Digest(b.host.replica.replica, 0); err != nil || d.Answers != 0 || d.Keys != 1 {
			t.Fatalf("the shard's digest is %+v (error %v), want one key and no recorded answers", d, err)
		}
		b.wantCode(b.do(q), flotillav1.Code_SESSION_EXPIRED)
	})
}

func TestLargeAnswersAreRefused(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		key := keyIn(0)
		b.do(newRequest(wirePut(key, strings.Repeat("x", limits.ValueBytesMax))))
		var gets []*flotillav1.Op
		getsThatFit := limits.RequestResultBytesMax / limits.ValueBytesMax
		for range getsThatFit + 1 {
			gets = append(gets, wireGet(key))
		}
		b.wantCode(b.do(newRequest(gets...)), flotillav1.Code_INVALID)
		b.wantCode(b.do(newRequest(gets[:getsThatFit]...)), flotillav1.Code_OK)
		// A string of this size has no pages, so even its length costs a read of all its bytes.
		const unpagedBytes = 256 << 10
		const tooMany = limits.RequestWorkBytesMax/unpagedBytes + 1
		b.do(newRequest(wirePut(key, strings.Repeat("x", unpagedBytes))))
		lengthGets := slices.Repeat([]*flotillav1.Op{{Op: &flotillav1.Op_Get{Get: &flotillav1.Get{Key: []byte(key), NoValue: true}}}}, tooMany)
		b.wantCode(b.do(newRequest(lengthGets...)), flotillav1.Code_INVALID)
		countScans := slices.Repeat([]*flotillav1.Op{scanOp(&flotillav1.Scan{CountOnly: true})}, tooMany)
		b.wantCode(b.do(newRequest(countScans...)), flotillav1.Code_INVALID)
		b.wantCode(b.do(newRequest(countScans[:9]...)), flotillav1.Code_OK)
		r := b.wantCode(b.do(newRequest(lengthGets[:9]...)), flotillav1.Code_OK)
		if r.Results[0].Number != unpagedBytes || len(r.Results[0].Value) != 0 {
			t.Fatalf("a get of the length returned %d, want the value's length and no value", r.Results[0].Number)
		}
	})
}

func TestAClosedServerRefusesReads(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		b.server.Close()
		b.wantCode(b.do(newRequest(wireGet(keyIn(0)))), flotillav1.Code_UNAVAILABLE)
		c := &call{server: b.server, id: 1, done: func(r *flotillav1.Response) {
			b.wantCode(r, flotillav1.Code_UNAVAILABLE)
		}}
		(&read{call: c, group: b.server.group(testGroup)}).queue()
		if !c.answered.Load() {
			t.Fatal("the read was not answered")
		}
	})
}

func TestShardStatuses(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		key := keyIn(0)
		b.do(newRequest(wirePut(key, "12345")))
		statuses := b.server.ShardStatuses(testGroup)
		if len(statuses) != 2 || statuses[0].Shard != 0 || statuses[0].Keys != 1 || statuses[0].Bytes != int64(len(key)+5) || statuses[0].State != "owned" ||
			statuses[0].Generation != 1 || statuses[1].Keys != 0 || statuses[1].Group != uint64(testGroup) {
			t.Fatalf("ShardStatuses returned %v, want shard 0 with one key and an empty shard 1", statuses)
		}
		b.do(newRequest(&flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: &flotillav1.Clear{}}}))
		if statuses := b.server.ShardStatuses(testGroup); statuses[0].Keys != 0 {
			t.Fatalf("after a clear, ShardStatuses returned %v, want no keys in shard 0", statuses)
		}
		if b.server.ShardStatuses(99) != nil {
			t.Fatal("an unknown group has shards")
		}
	})
}

// fakeStream is the server's side of a Batch call.
type fakeStream struct {
	grpcServerStream
	requests chan *flotillav1.BatchRequest
	sent     chan *flotillav1.BatchResponse
}

func (s *fakeStream) Recv() (*flotillav1.BatchRequest, error) {
	select {
	case q, ok := <-s.requests:
		if !ok {
			return nil, io.EOF
		}
		return q, nil
	case <-s.Context().Done():
		return nil, s.Context().Err()
	}
}

func (s *fakeStream) Send(r *flotillav1.BatchResponse) error {
	select {
	case s.sent <- proto.Clone(r).(*flotillav1.BatchResponse):
		return nil
	case <-s.Context().Done():
		return s.Context().Err()
	}
}

func TestAStreamBatchesResponsesIntoFewMessages(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		s := newFakeStream(t.Context(), 1)
		streamResult := make(chan error, 1)
		go func() { streamResult <- b.server.Batch(s) }()
		key := keyIn(0)
		q := &flotillav1.BatchRequest{ClusterId: "cluster"}
		for i := range 1000 {
			r := newRequest(wirePut(key, "v"))
			if i%2 == 1 {
				r = newRequest(wireGet(key))
			}
			r.Id = uint64(i)
			q.Requests = append(q.Requests, r)
		}
		s.requests <- q
		synctest.Wait()
		seen := make(map[uint64]bool)
		messages := 0
		for len(seen) < 1000 {
			m := <-s.sent
			messages++
			for _, r := range m.Responses {
				b.wantCode(r, flotillav1.Code_OK)
				if seen[r.Id] {
					t.Fatalf("answer %d came twice", r.Id)
				}
				seen[r.Id] = true
			}
		}
		if messages > 10 {
			t.Errorf("1000 responses took %d messages, want at most 10", messages)
		}
		close(s.requests)
		if err := <-streamResult; err != nil {
			t.Fatalf("the stream ended with %v, want nil", err)
		}
	})
}

// TestAFullStreamGoesOn checks that a full stream stops receiving requests, and continues once its responses are sent.
func TestAFullStreamGoesOn(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		s := newFakeStream(t.Context(), 0)
		go b.server.Batch(s)
		trySend := func(requests int) bool {
			q := new(flotillav1.BatchRequest)
			for range requests {
				q.Requests = append(q.Requests, &flotillav1.Request{})
			}
			synctest.Wait()
			select {
			case s.requests <- q:
				return true
			default:
				return false
			}
		}
		receive := func(want int) {
			t.Helper()
			for got := 0; got < want; {
				synctest.Wait()
				select {
				case m := <-s.sent:
					got += len(m.Responses)
				default:
					t.Fatalf("got %d responses, want %d", got, want)
				}
			}
		}
		// The first message fills the stream. The server receives the second one, and then waits for room.
		for i := range 2 {
			if !trySend(streamRequestsMax) {
				t.Fatalf("the server did not receive message %d", i+1)
			}
		}
		if trySend(1) {
			t.Fatal("the server still receives from a full stream")
		}
		receive(2 * streamRequestsMax)
		if !trySend(1) {
			t.Fatal("the server does not receive again after it has sent all responses")
		}
		receive(1)
	})
}

// TestAStreamThatIsNotRead checks that a stream whose client reads no responses holds a bounded number of bytes. The
// server first refuses reads with BUSY, and then stops receiving requests.
func TestAStreamThatIsNotRead(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		key := keyIn(0)
		b.do(newRequest(wirePut(key, strings.Repeat("x", limits.ValueBytesMax))))
		s := newFakeStream(t.Context(), 0)
		streamResult := make(chan error, 1)
		go func() { streamResult <- b.server.Batch(s) }()
		q := new(flotillav1.BatchRequest)
		for range 100 {
			q.Requests = append(q.Requests, newRequest(wireGet(key)))
		}
		s.requests <- q
		synctest.Wait()
		s.requests <- &flotillav1.BatchRequest{Requests: []*flotillav1.Request{newRequest(wireGet(key))}}
		synctest.Wait()
		select {
		case s.requests <- new(flotillav1.BatchRequest):
			t.Fatal("the server still reads from the stream")
		default:
		}
		busyCount, valueBytes, answerCount := 0, 0, 0
		for answerCount < 101 {
			for _, r := range (<-s.sent).Responses {
				answerCount++
				if r.Code == flotillav1.Code_BUSY {
					busyCount++
				} else {
					valueBytes += len(r.Results[0].Value)
				}
			}
		}
		if valueBytes > int(b.server.streamBytesMax)+(b.server.reads.readerCount+1)*limits.ValueBytesMax || busyCount < 70 {
			t.Fatalf("the stream held %d bytes and answered BUSY %d times, want about streamBytesMax and at least 70", valueBytes, busyCount)
		}
		s.requests <- &flotillav1.BatchRequest{Requests: []*flotillav1.Request{newRequest(wireGet(key))}}
		// The stream has room again.
		for _, r := range (<-s.sent).Responses {
			b.wantCode(r, flotillav1.Code_OK)
		}
		b.server.Close()
		if err := <-streamResult; err == nil {
			t.Fatal("the stream outlived the server")
		}
	})
}

func TestAStreamOfAnotherCluster(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		s := newFakeStream(t.Context(), 1)
		s.requests <- &flotillav1.BatchRequest{ClusterId: "another", Requests: []*flotillav1.Request{newRequest(wirePut(keyIn(0), "v"))}}
		entries := b.host.committedEntries()
		if err := b.server.Batch(s); err == nil || b.host.committedEntries() != entries {
			t.Fatalf("a stream of another cluster's client ended with %v, want an error and no log entry", err)
		}
	})
}

// newFakeStream returns a stream that buffers up to capacity messages from the client.
func newFakeStream(ctx context.Context, capacity int) *fakeStream {
	return &fakeStream{
		grpcServerStream: grpcServerStream{ctx: ctx},
		requests:         make(chan *flotillav1.BatchRequest, capacity),
		sent:             make(chan *flotillav1.BatchResponse),
	}
}
