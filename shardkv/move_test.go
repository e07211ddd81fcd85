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
	byID  map[raft.GroupID]*bench
	pulls sync.WaitGroup

	// mu guards the field below.
	mu sync.Mutex
	// interceptor may change the response to a pull request, or drop it by returning true.
	interceptor func(*flotillav1.PullRequest, *flotillav1.PullResponse) (lost bool)
}

func serveTwo(t *testing.T, test func(w *twoGroups, a, b *bench), change ...func(*Options)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		w := &twoGroups{T: t}
		a, b := newBench(t, rigGroup, w.pull, change...), newBench(t, otherGroup, w.pull, change...)
		w.byID = map[raft.GroupID]*bench{rigGroup: a, otherGroup: b}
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
		if err != nil || interceptor != nil && interceptor(q, r) {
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

// begin starts a move of a shard.
func (w *twoGroups) begin(target *bench, source raft.GroupID, shard shardmap.ShardID, id machine.MigrationID, generation uint64) {
	w.Helper()
	c := &machine.MoveEntry{Kind: machine.MoveBeginImport, Shard: shard, ID: id, Generation: generation, Attempt: 1, Peer: source}
	if res, _ := target.host.commit(machine.EncodeCommand(c)); res.Err != nil || res.Value.(*machine.Answer).Refused != machine.CodeOK {
		w.Fatalf("the import was refused: %+v", res)
	}
}

func (b *bench) shard(id shardmap.ShardID) machine.ShardRecord {
	b.host.mu.Lock()
	defer b.host.mu.Unlock()
	return b.host.replica.shard(id)
}

// importing reports whether the group still has a record of an import.
func (b *bench) importing(id shardmap.ShardID) bool {
	_, ok := b.host.replica.machine.movesNow().Importing(id)
	return ok
}

func (w *twoGroups) until(what string, done func() bool) {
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
func (w *twoGroups) incrementUntil(client uint64, key string, stop <-chan struct{}) (acked int) {
	group := rigGroup
	for seq := uint64(1); ; seq++ {
		for {
			select {
			case <-stop:
				return acked
			default:
			}
			q := &flotillav1.Request{Id: seq, Group: uint64(group), TimeoutMs: 1000, Session: &flotillav1.Session{ClientId: client, BirthMs: bubbleStartMs, Seq: seq, Lowest: seq}, Ops: []*flotillav1.Op{wireIncr(key)}}
			r, err := w.byID[group].server.Do(context.Background(), q)
			time.Sleep(time.Duration(rand.IntN(3)) * time.Millisecond)
			switch {
			case err == nil && r.GetCode() == flotillav1.Code_MOVED && r.GetGroup() != uint64(rigGroup+otherGroup-group):
				w.Errorf("group %d says that the shard is at group %d", group, r.GetGroup())
				return acked
			case err != nil || r.GetCode() == flotillav1.Code_MOVED:
				group = rigGroup + otherGroup - group
				continue
			case r.GetCode() == flotillav1.Code_BUSY:
				continue
			}
			if r.GetCode() != flotillav1.Code_OK {
				w.Errorf("an increment got %v %s", r.GetCode(), r.GetMessage())
				return acked
			}
			acked++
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
			if len(r.GetItems()) > 0 && len(r.Items[0].Stored) > 0 && rand.IntN(2) == 0 {
				r.Items[0].Stored[0] ^= 1
			}
			return false
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			serveTwo(t, func(w *twoGroups, a, b *bench) {
				key := keyIn(0)
				for i := range 300 {
					if k := fmt.Sprint("fill", i); shardmap.Shard([]byte(k), 4) == 0 {
						a.want(a.do(ask(wirePut(k, "v"))), flotillav1.Code_OK)
					}
				}
				w.intercept(test.interceptor)
				stop := make(chan struct{})
				acked := make(chan int)
				const callers = 5
				for i := range callers {
					go func() { acked <- w.incrementUntil(uint64(i+1), key, stop) }()
				}
				for id := machine.MigrationID(1); id <= 4; id++ {
					from, to := a, b
					if id%2 == 0 {
						from, to = b, a
					}
					w.begin(to, from.id, 0, id, uint64(id))
					w.until("it is served at the target, and gone at the source", func() bool {
						return to.shard(0).State == machine.ShardOwned && !to.importing(0) && from.shard(0).State == machine.ShardAbsent
					})
				}
				close(stop)
				sum := 0
				for range callers {
					sum += <-acked
				}
				n := a.want(a.do(ask(wireIncr(key))), flotillav1.Code_OK).Results[0].Number
				if int(n) != sum+1 || sum == 0 {
					t.Fatalf("%d increments were acknowledged, the key counts %d before the last", sum, n-1)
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
	}{{"once", 1, otherGroup}, {"always", 3, rigGroup}} {
		t.Run(test.name, func(t *testing.T) {
			serveTwo(t, func(w *twoGroups, a, b *bench) {
				a.want(a.do(ask(wirePut(keyIn(0), "v"))), flotillav1.Code_OK)
				attemptsToDamage := test.damagedAttempts
				w.intercept(func(q *flotillav1.PullRequest, r *flotillav1.PullResponse) bool {
					if q.Want == flotillav1.PullRequest_WANT_SCAN && len(r.GetItems()) > 0 && attemptsToDamage > 0 {
						attemptsToDamage--
						r.Items[0].Stored[len(storedKey(0, ""))] ^= 1
						r.Checksum = wireform.ItemsChecksum(r.Items)
					}
					return false
				})
				w.begin(b, rigGroup, 0, 1, 1)
				w.until("one of them serves", func() bool {
					return w.byID[test.wantOwner].shard(0).State == machine.ShardOwned && w.byID[rigGroup+otherGroup-test.wantOwner].shard(0).State != machine.ShardImporting
				})
				q := ask(wireGet(keyIn(0)))
				q.Group = uint64(test.wantOwner)
				bench := w.byID[test.wantOwner]
				if r := bench.want(bench.do(q), flotillav1.Code_OK); string(r.Results[0].Value) != "v" {
					t.Fatalf("served %q", r.Results[0].Value)
				}
				if g := bench.shard(0).Generation; g != uint64(map[raft.GroupID]int{otherGroup: 2, rigGroup: 3}[test.wantOwner]) {
					t.Fatalf("served at generation %d", g)
				}
			})
		})
	}
}

// TestACancelledMoveStays checks that a move can be cancelled before the hand-off.
func TestACancelledMoveStays(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *bench) {
		a.want(a.do(ask(wirePut(keyIn(0), "v"))), flotillav1.Code_OK)
		w.intercept(func(q *flotillav1.PullRequest, _ *flotillav1.PullResponse) bool {
			return q.Want == flotillav1.PullRequest_WANT_HAND_OFF || q.Want == flotillav1.PullRequest_WANT_TOUCHED
		})
		w.begin(b, rigGroup, 0, 1, 1)
		time.Sleep(100 * time.Millisecond)
		cancel := &machine.MoveEntry{Kind: machine.MoveCancelImport, Shard: 0, ID: 1, Generation: 1, Attempt: 1}
		b.host.commit(machine.EncodeCommand(cancel))
		w.until("the import is gone", func() bool { return b.shard(0).State == machine.ShardAbsent })
		if r := a.shard(0); r.State != machine.ShardOwned || r.Generation != 1 {
			t.Fatalf("the source is %+v", r)
		}
		a.want(a.do(ask(wirePut(keyIn(0), "w"))), flotillav1.Code_OK)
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
			serveTwo(t, func(w *twoGroups, a, b *bench) {
				a.want(a.do(ask(wirePut(keyIn(0), "v"))), flotillav1.Code_OK)
				delayEnd := time.Now().Add(test.delay)
				w.intercept(func(q *flotillav1.PullRequest, _ *flotillav1.PullResponse) bool {
					return q.Want == flotillav1.PullRequest_WANT_TOUCHED && time.Now().Before(delayEnd)
				})
				w.begin(b, rigGroup, 0, 1, 1)
				for _, op := range []*flotillav1.Op{wireGet(keyIn(0)), wirePut(keyIn(0), "w")} {
					q := ask(op)
					q.Group = uint64(otherGroup)
					q.TimeoutMs = 5000
					if r := b.want(b.do(q), test.code); test.code == flotillav1.Code_MOVED && r.GetGroup() != uint64(rigGroup) {
						t.Errorf("sent to group %d", r.GetGroup())
					}
				}
			})
		})
	}
}

// TestAFollowerKeepsNoWrites checks that a follower refuses writes at once instead of holding them, because it might
// learn late that its group serves the shard.
func TestAFollowerKeepsNoWrites(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *bench) {
		w.intercept(func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool { return true })
		w.begin(b, rigGroup, 0, 1, 1)
		b.host.set(func() { b.host.leader, b.host.err = self+1, multiraft.ErrNotLeader })
		began := time.Now()
		q := ask(wirePut(keyIn(0), "v"))
		q.Group = uint64(otherGroup)
		b.want(b.do(q), flotillav1.Code_NOT_LEADER)
		if took := time.Since(began); took > 0 {
			t.Errorf("the refusal took %v, want no delay", took)
		}
	})
}

// gateHost holds back entries of one kind, and everything that is proposed after them.
type gateHost struct {
	Host
	kind             machine.MoveKind
	beforeGatedEntry func()
	// mu guards the field below.
	mu   sync.Mutex
	held []func(lost error)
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
	mustHold := isMoveEntry && m.Kind == h.kind || len(h.held) > 0
	if isMoveEntry && m.Kind == h.kind && h.beforeGatedEntry != nil {
		h.mu.Unlock()
		// Submit a request while Activate is being proposed.
		h.beforeGatedEntry()
		h.mu.Lock()
	}
	if mustHold {
		h.held = append(h.held, func(lost error) {
			if lost != nil {
				done(multiraft.Result{Err: lost})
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

func (h *gateHost) waiting() int {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.held)
}

// open releases the held entries. If failure is not nil, the first entry fails with that error.
func (h *gateHost) open(failure error) {
	h.mu.Lock()
	kept := h.held
	h.held = nil
	h.mu.Unlock()
	for i, f := range kept {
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
	serveTwo(t, func(w *twoGroups, a, b *bench) {
		gate := &gateHost{Host: b.host, kind: machine.MoveActivate}
		b.server.Attach(gate)
		var hold atomic.Bool
		w.intercept(func(q *flotillav1.PullRequest, _ *flotillav1.PullResponse) bool {
			return q.Want == flotillav1.PullRequest_WANT_TOUCHED && hold.Load()
		})
		hold.Store(true)
		w.begin(b, rigGroup, 0, 1, 1)
		answers := make(map[string]*flotillav1.Response)
		var mu sync.Mutex
		var calls sync.WaitGroup
		call := func(name string, seq uint64, op *flotillav1.Op) {
			q := ask(op)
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
		want := func(when string, wantCodes map[string]flotillav1.Code) {
			t.Helper()
			synctest.Wait()
			mu.Lock()
			defer mu.Unlock()
			for name, r := range answers {
				if code, ok := wantCodes[name]; !ok || r.GetCode() != code {
					t.Fatalf("%s, %s got %v %s", when, name, r.GetCode(), r.GetMessage())
				}
			}
			if len(answers) != len(wantCodes) {
				t.Fatalf("%s, %d requests have a response", when, len(answers))
			}
			clear(answers)
		}
		call("early", 1, wireIncr(keyIn(0)))
		call("read", 0, wireGet(keyIn(0)))
		want("before Activate", nil)
		gate.beforeGatedEntry = func() {
			gate.beforeGatedEntry = nil
			q := ask(wireIncr(keyIn(0)))
			q.Group = uint64(otherGroup)
			q.TimeoutMs = 5000
			q.Session = &flotillav1.Session{ClientId: 7, BirthMs: bubbleStartMs, Seq: 3, Lowest: 1}
			b.server.Submit(t.Context(), []*flotillav1.Request{q}, func(*flotillav1.Response) {})
			if n := gate.waiting(); n != 0 {
				t.Errorf("%d entries are proposed before Activate", n)
			}
		}
		hold.Store(false)
		w.until("Activate is proposed", func() bool { return gate.waiting() > 0 })
		synctest.Wait()
		if n := gate.waiting(); n != 3 {
			t.Fatalf("%d entries wait, want Activate and two writes", n)
		}
		call("behind", 2, wireIncr(keyIn(0)))
		if n := gate.waiting(); n != 4 {
			t.Fatalf("%d entries wait, want Activate and three writes", n)
		}
		want("while Activate is not committed", nil)
		gate.open(multiraft.ErrNotLeader)
		want("when Activate is lost", map[string]flotillav1.Code{"early": flotillav1.Code_MOVED, "behind": flotillav1.Code_MOVED})

		call("again", 1, wireIncr(keyIn(0)))
		call("again too", 2, wireIncr(keyIn(0)))
		w.until("Activate is proposed again", func() bool { return gate.waiting() > 0 })
		want("while the second Activate is not committed", nil)
		gate.open(nil)
		want("after Activate", map[string]flotillav1.Code{"read": flotillav1.Code_OK, "again": flotillav1.Code_OK, "again too": flotillav1.Code_OK})
		q := ask(wireGet(keyIn(0)))
		q.Group = uint64(otherGroup)
		if r := b.want(b.do(q), flotillav1.Code_OK); string(r.Results[0].Value) != "2" {
			t.Errorf("got %q after two increments, want 2", r.Results[0].Value)
		}
		calls.Wait()
	})
}

// TestWritesDuringAHandOffAreRedirectedAtOnce checks that writes during the hand-off are redirected to the new group at
// once, without a log entry. If the hand-off is lost, the source accepts writes again.
func TestWritesDuringAHandOffAreRedirectedAtOnce(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *bench) {
		gate := &gateHost{Host: a.host, kind: machine.MoveHandOff}
		a.server.Attach(gate)
		wantRedirect := func(when string) {
			entries := a.host.committed()
			r := a.want(a.do(ask(wireIncr(keyIn(0)))), flotillav1.Code_MOVED)
			if r.GetGroup() != uint64(otherGroup) || a.host.committed() != entries {
				t.Errorf("%s: the redirect took %d entries and names group %d, want no entry and the target", when, a.host.committed()-entries, r.GetGroup())
			}
		}
		w.begin(b, rigGroup, 0, 1, 1)
		w.until("HandOff is proposed", func() bool { return gate.waiting() > 0 })
		wantRedirect("before HandOff is lost")
		a.want(a.do(ask(wireGet(keyIn(0)))), flotillav1.Code_OK) // The source still serves reads.
		gate.open(multiraft.ErrNotLeader)
		a.want(a.do(ask(wireIncr(keyIn(0)))), flotillav1.Code_OK)
		w.until("HandOff is proposed again", func() bool { return gate.waiting() > 0 })
		wantRedirect("before HandOff is committed")
		gate.open(nil)
		wantRedirect("afterwards")
	})
}

// slowHost delays the results of proposals that are not urgent.
type slowHost struct {
	*fakeHost
	answers sync.WaitGroup
}

func (h *slowHost) Propose(g raft.GroupID, encoded []byte, done func(multiraft.Result)) {
	h.fakeHost.Propose(g, encoded, func(res multiraft.Result) {
		h.answers.Go(func() {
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
		serveTwo(t, func(w *twoGroups, a, b *bench) {
			host := &slowHost{fakeHost: a.host}
			defer host.answers.Wait()
			a.server.Attach(host)
			w.intercept(func(q *flotillav1.PullRequest, _ *flotillav1.PullResponse) bool {
				if q.Want == flotillav1.PullRequest_WANT_TOUCHED {
					a.want(a.do(ask(wireIncr(keyIn(0)))), flotillav1.Code_OK)
				}
				return false
			})
			w.begin(b, rigGroup, 0, 1, 1)
			for !a.server.handOffs.Waiting() {
				time.Sleep(moves.HandOffWait / 100)
			}
			began, entries := time.Now(), a.host.committed()
			if hasRequest {
				r := a.want(a.do(ask(wireIncr(keyIn(0)))), flotillav1.Code_OK)
				if r.GetGroup() != uint64(otherGroup) || a.host.committed() != entries+2 {
					t.Errorf("the request and HandOff took %d entries; the shard is at group %d", a.host.committed()-entries, r.GetGroup())
				}
			}
			for a.shard(0).State != machine.ShardHandedOff {
				time.Sleep(moves.HandOffWait / 100)
			}
			if took := time.Since(began); hasRequest != (took < moves.HandOffWait/2) || took > 2*moves.HandOffWait {
				t.Errorf("handed off after %v; a request came: %t", took, hasRequest)
			}
			w.until("the target serves the shard", func() bool { return b.shard(0).State == machine.ShardOwned })
			q := ask(wireGet(keyIn(0)))
			q.Group = uint64(otherGroup)
			if r, n := b.want(b.do(q), flotillav1.Code_OK), a.host.proposedWrites(); string(r.Results[0].Value) != fmt.Sprint(n) {
				t.Errorf("after %d increments the key is %s", n, r.Results[0].Value)
			}
		})
	}
}

// behindHost acts like a newly elected leader: it applies the last entry only when a read asks for a read index.
type behindHost struct {
	Host
	applyLastEntry func()
}

func (h *behindHost) Leader(g raft.GroupID) (raft.Member, raft.Term, bool) {
	leader, term, ok := h.Host.Leader(g)
	return leader, term + 1, ok
}

func (h *behindHost) ReadIndex(g raft.GroupID, options multiraft.ReadOptions, done func(raft.Index, error)) {
	h.applyLastEntry()
	h.Host.ReadIndex(g, options, done)
}

// TestAnOldStateSendsNoClientAway checks that a new leader does not redirect clients based on stale state, because the
// shard may have come back.
func TestAnOldStateSendsNoClientAway(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *bench) {
		// Hold Activate back, so that the shard stays handed off.
		b.server.Attach(&gateHost{Host: b.host, kind: machine.MoveActivate})
		w.begin(b, rigGroup, 0, 1, 1)
		w.until("the shard is handed off", func() bool { return a.shard(0).State == machine.ShardHandedOff })
		record := a.shard(0)
		entries := a.host.committed()
		r := a.want(a.do(ask(wireIncr(keyIn(0)))), flotillav1.Code_MOVED)
		if r.GetGroup() != uint64(otherGroup) || a.host.committed() != entries {
			t.Errorf("the redirect took %d entries and names group %d, want no entry and the target", a.host.committed()-entries, r.GetGroup())
		}
		a.server.Attach(&behindHost{a.host, func() {
			a.host.commit(machine.EncodeCommand(&machine.MoveEntry{Kind: machine.MoveTakeBack, ID: record.Migration, Generation: record.Generation, Peer: record.Peer}))
		}})
		a.want(a.do(ask(wireIncr(keyIn(0)))), flotillav1.Code_OK)
	})
}

// TestTheSourcePausesBeforeItsNextMove checks that a group that has just handed off a shard under load pauses before
// its next move.
func TestTheSourcePausesBeforeItsNextMove(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *bench) {
		// This is the pause that follows a move of 40 ms.
		const pause = 600 * time.Millisecond
		a.server.drivers.mu.Lock()
		a.server.drivers.importers.RestAfterMove(rigGroup, time.Now().Add(-40*time.Millisecond), time.Now())
		a.server.drivers.mu.Unlock()
		began := time.Now()
		w.begin(b, rigGroup, 0, 1, 1)
		w.until("the target serves the shard", func() bool { return b.shard(0).State == machine.ShardOwned })
		if took := time.Since(began); took < pause {
			t.Errorf("the shard moved after only %v", took)
		}
		b.server.drivers.mu.Lock()
		defer b.server.drivers.mu.Unlock()
		if b.server.drivers.importers.Rests(otherGroup, time.Now().Add(pause)) {
			t.Error("the target pauses too long: it counts the source's pause as part of the move")
		}
	})
}

// TestWhatIsStoredIsReadBack damages the target's copy in the store. The damage must be found
// before the source deletes its copy.
func TestWhatIsStoredIsReadBack(t *testing.T) {
	for _, test := range []struct {
		name         string
		damage       func(sh machine.ShardRecord) (key, value []byte)
		wantDetected bool
	}{
		{"as it was", nil, false},
		{"a value is replaced", func(sh machine.ShardRecord) (key, value []byte) {
			return machine.AppendValueKey(nil, 0, sh.Incarnation, []byte(keyIn(0))), storedKey(1, "")
		}, true},
		{"a key is there that nobody wrote", func(sh machine.ShardRecord) (key, value []byte) {
			return machine.AppendValueKey(nil, 0, sh.Incarnation, []byte("nobody's")), storedKey(1, "")
		}, true},
	} {
		t.Run(test.name, func(t *testing.T) {
			serveTwo(t, func(w *twoGroups, a, b *bench) {
				a.want(a.do(ask(wirePut(keyIn(0), "v"), wirePut(keyIn(0)+"{"+keyIn(0)+"}", "w"))), flotillav1.Code_OK)
				w.intercept(func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool {
					return b.shard(0).State == machine.ShardOwned
				})
				w.begin(b, rigGroup, 0, 1, 1)
				w.until("the target serves the shard", func() bool { return b.shard(0).State == machine.ShardOwned })
				q := ask(wirePut(keyIn(0)+"{"+keyIn(0)+"}", "written since"))
				q.Group = uint64(otherGroup)
				b.want(b.do(q), flotillav1.Code_OK)
				if test.damage != nil {
					b.host.set(func() {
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
				if gone := a.shard(0).State == machine.ShardAbsent; gone == test.wantDetected {
					t.Fatalf("the source's copy is deleted: %v", gone)
				}
				if m, importing := b.host.replica.machine.movesNow().Importing(0); importing != test.wantDetected || m.Import.Unequal != test.wantDetected {
					t.Fatalf("the move goes on: %v, %+v", importing, m.Import)
				}
			})
		})
	}
}

// TestRequestsWaitingForAShardAreAnsweredOnClose checks that waiting requests get a response when the
// server closes.
func TestRequestsWaitingForAShardAreAnsweredOnClose(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *bench) {
		w.intercept(func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool { return true })
		w.begin(b, rigGroup, 0, 1, 1)
		answered := make(chan *flotillav1.Response, 1)
		q := ask(wireGet(keyIn(0)))
		q.Group = uint64(otherGroup)
		b.server.Submit(w.Context(), []*flotillav1.Request{q}, func(r *flotillav1.Response) { answered <- r })
		b.server.Close()
		b.want(<-answered, flotillav1.Code_UNAVAILABLE)
	})
}
