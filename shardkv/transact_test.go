package shardkv

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
)

// txnGroups holds two groups with two shards each. The second group is the home of transactions that use both,
// so it decides them. The first is a participant, which locks its keys and waits for the decision.
type txnGroups struct {
	*twoGroups
	participant, home *testServer
	// owners holds the current owner of each shard.
	owners [4]atomic.Pointer[testServer]
	// partitioned is true while the groups cannot reach each other.
	partitioned    atomic.Bool
	seq            uint64
	sessionBirthMs int64
}

// withTxnGroups runs a test with two groups, in a synctest bubble.
func withTxnGroups(t *testing.T, test func(t *testing.T, w *txnGroups)) {
	t.Helper()
	bubble.Test(t, func(t *testing.T) {
		groups := &twoGroups{T: t}
		w := &txnGroups{twoGroups: groups, sessionBirthMs: time.Now().UnixMilli()}
		connect := func(o *Options) {
			o.Send = w.send
			o.Owner = func(shard shardmap.ShardID) raft.GroupID { return w.ownerOf(shard).id }
		}
		w.participant, w.home = newTestServer(t, testGroup, groups.pull, connect), newTestServer(t, otherGroup, groups.pull, connect)
		groups.byID = map[raft.GroupID]*testServer{testGroup: w.participant, otherGroup: w.home}
		for shard := range w.owners {
			w.owners[shard].Store([]*testServer{w.participant, w.home}[shard/2])
		}
		defer w.pulls.Wait()
		defer w.participant.server.Close()
		defer w.home.server.Close()
		w.participant.assignShards(0, 1)
		w.home.assignShards(2, 3)
		time.Sleep(time.Second)
		test(t, w)
	})
}

func (w *txnGroups) ownerOf(shard shardmap.ShardID) *testServer { return w.owners[shard].Load() }

// send carries a message from one group to another.
func (w *txnGroups) send(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	target := w.ownerOf(shardmap.ShardID(q.GetShard()))
	q.Group = uint64(target.id)
	w.pulls.Go(func() {
		time.Sleep(time.Millisecond)
		if w.partitioned.Load() {
			done(nil, fmt.Errorf("no answer from group %d", target.id))
			return
		}
		target.server.Submit(w.Context(), []*flotillav1.Request{q}, func(r *flotillav1.Response) { done(r, nil) })
	})
}

// do sends a request to the group of its shard.
func (w *txnGroups) do(q *flotillav1.Request) *flotillav1.Response {
	w.Helper()
	b := w.ownerOf(shardmap.ShardID(q.GetShard()))
	q.Group = uint64(b.id)
	return b.do(q)
}

func (w *txnGroups) wantCode(r *flotillav1.Response, code flotillav1.Code) *flotillav1.Response {
	w.Helper()
	return w.home.wantCode(r, code)
}

// nextTxnNumber returns the next number of the shard's session.
func (w *txnGroups) nextTxnNumber(shard shardmap.ShardID) *flotillav1.TxnNumber {
	w.seq++
	return &flotillav1.TxnNumber{Shard: uint64(shard), ClientId: 1, BirthMs: w.sessionBirthMs, Seq: w.seq}
}

// txnRequests returns the two requests of a transaction that has one part in each group.
func (w *txnGroups) txnRequests(parts ...*flotillav1.TxnPart) (prepare, decide *flotillav1.Request) {
	participant, home := w.nextTxnNumber(shardmap.ShardID(parts[0].Shard)), w.nextTxnNumber(shardmap.ShardID(parts[1].Shard))
	prepare = txnStepRequest(participant, &flotillav1.Txn{Step: flotillav1.Txn_PREPARE, Home: home, Parts: parts[:1]})
	decide = txnStepRequest(home, &flotillav1.Txn{Step: flotillav1.Txn_DECIDE, Participants: []*flotillav1.TxnNumber{participant}, Verdict: flotillav1.Txn_COMPARED, Parts: parts[1:]})
	return prepare, decide
}

// txnStepRequest returns the request for a transaction step with the given number.
func txnStepRequest(n *flotillav1.TxnNumber, t *flotillav1.Txn) *flotillav1.Request {
	return &flotillav1.Request{Id: 9, Shard: n.Shard, Txn: t, Session: &flotillav1.Session{ClientId: n.ClientId, BirthMs: n.BirthMs, Seq: n.Seq, Lowest: 1}}
}

func txnPart(shard shardmap.ShardID, ops ...*flotillav1.Op) *flotillav1.TxnPart {
	return &flotillav1.TxnPart{Shard: uint64(shard), Ops: ops}
}

// readValue returns the value of keyIn(shard).
func (w *txnGroups) readValue(shard shardmap.ShardID) string {
	w.Helper()
	q := newRequest(wireGet(keyIn(shard)))
	q.Shard = uint64(shard)
	return string(w.wantCode(w.do(q), flotillav1.Code_OK).Results[0].Value)
}

// wantIdle checks that no group has locks or decisions left.
func (w *txnGroups) wantIdle() {
	w.Helper()
	time.Sleep(2 * leader.ResendMax)
	for _, b := range []*testServer{w.participant, w.home} {
		b.server.group(b.id).inspect(func(l *leader.Group) {
			if l.IsBusy() || l.Status() != (leader.Status{}) {
				w.Errorf("group %d is still busy: %+v", b.id, l.Status())
			}
		})
	}
}

// TestATransactionOnTwoGroups prepares and decides a transaction, and expects both groups to apply it.
func TestATransactionOnTwoGroups(t *testing.T) {
	for _, wantResults := range []bool{false, true} {
		withTxnGroups(t, func(t *testing.T, w *txnGroups) {
			prepare, decide := w.txnRequests(txnPart(0, wirePut(keyIn(0), "a")), txnPart(3, wirePut(keyIn(3), "b")))
			if r := w.wantCode(w.do(prepare), flotillav1.Code_OK); r.Verdict != flotillav1.Txn_COMPARED || r.Moment == 0 {
				t.Fatalf("PREPARE returned %v, want the verdict COMPARED and a moment", r)
			}
			decide.Txn.Results = wantResults
			for range 2 {
				r := w.wantCode(w.do(decide), flotillav1.Code_OK)
				if r.Verdict != flotillav1.Txn_COMPARED || !r.Compared || len(r.Results) != 1 || r.Results[0].Version != 1 {
					t.Fatalf("DECIDE returned %v, want the verdict COMPARED and one result at version 1", r)
				}
				if wantResults && (len(r.Parts) != 1 || r.Parts[0].Shard != 0 || len(r.Parts[0].Results) != 1 || r.Parts[0].Results[0].Version != 1) {
					t.Fatalf("the participant's results are %v, want one result of shard 0 at version 1", r.Parts)
				}
				time.Sleep(time.Second)
			}
			if a, b := w.readValue(0), w.readValue(3); a != "a" || b != "b" {
				t.Errorf("the values are %q and %q, want a and b", a, b)
			}
			w.wantIdle()
		})
	}
}

// doAsync submits a request and returns the channel on which its response arrives.
func (w *txnGroups) doAsync(q *flotillav1.Request) <-chan *flotillav1.Response {
	b := w.ownerOf(shardmap.ShardID(q.GetShard()))
	q.Group = uint64(b.id)
	answer := make(chan *flotillav1.Response, 1)
	b.server.Submit(w.Context(), []*flotillav1.Request{q}, func(r *flotillav1.Response) { answer <- r })
	return answer
}

// wantPending checks that none of the requests has a response yet.
func (w *txnGroups) wantPending(answers ...<-chan *flotillav1.Response) {
	w.Helper()
	synctest.Wait()
	for i, c := range answers {
		select {
		case r := <-c:
			w.Fatalf("request %d does not wait: %v", i, r)
		default:
		}
	}
}

func (w *txnGroups) resolveRequest(prepare *flotillav1.Request, v flotillav1.Txn_Verdict) *flotillav1.Request {
	s := prepare.Session
	return &flotillav1.Request{Id: 9, Shard: prepare.Shard, Txn: &flotillav1.Txn{Step: flotillav1.Txn_RESOLVE, Verdict: v,
		Participant: &flotillav1.TxnNumber{Shard: prepare.Shard, ClientId: s.ClientId, BirthMs: s.BirthMs, Seq: s.Seq}}}
}

func shardRequest(shard shardmap.ShardID, ops ...*flotillav1.Op) *flotillav1.Request {
	return &flotillav1.Request{Id: 9, Shard: uint64(shard), Ops: ops}
}

func wireScan() *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Scan{Scan: &flotillav1.Scan{}}}
}

// TestARequestForALockedKeyWaits sends all kinds of requests for a locked key, which must wait, and for an unlocked key
// of the same shard, which must not.
func TestARequestForALockedKeyWaits(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		key, unlockedKey := keyIn(0), keyIn(0)+"x"
		for shardmap.Shard([]byte(unlockedKey), 4) != 0 {
			unlockedKey += "x"
		}
		prepare, decide := w.txnRequests(txnPart(0, wirePut(key, "new")), txnPart(3, wirePut(keyIn(3), "")))
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		w.wantCode(w.do(shardRequest(0, wirePut(unlockedKey, "free"))), flotillav1.Code_OK)
		if r := w.wantCode(w.do(shardRequest(0, wireGet(unlockedKey))), flotillav1.Code_OK); string(r.Results[0].Value) != "free" {
			t.Fatalf("a read of a key that is not locked returned %v, want the value \"free\"", r)
		}
		staleRead := shardRequest(0, wireGet(key), wireGet(unlockedKey))
		staleRead.Consistency, staleRead.StalenessMs = flotillav1.Consistency_STALE, 60_000
		if r := w.wantCode(w.do(staleRead), flotillav1.Code_OK); r.Results[0].Existed {
			t.Fatalf("a stale read returned %v, want the state before the transaction", r)
		}
		reads := []<-chan *flotillav1.Response{
			w.doAsync(shardRequest(0, wireGet(key))),
			w.doAsync(shardRequest(0, wireGet(unlockedKey), wireGet(key))),
			w.doAsync(shardRequest(0, wireScan())),
			w.doAsync(&flotillav1.Request{Id: 9, Txn: &flotillav1.Txn{Step: flotillav1.Txn_READ, Parts: []*flotillav1.TxnPart{txnPart(0, wireGet(key)), txnPart(1, wireGet(keyIn(1)))}}}),
		}
		w.wantPending(reads...)
		write := w.doAsync(shardRequest(0, wireAppend(key, "+")))
		w.wantPending(append(reads, write)...)
		w.wantCode(w.do(decide), flotillav1.Code_OK)
		if r := w.wantCode(<-write, flotillav1.Code_OK); r.Results[0].Number != 4 {
			t.Errorf("the write did not follow the transaction: %v", r)
		}
		for i, c := range reads {
			r := w.wantCode(<-c, flotillav1.Code_OK)
			if r.String() == "" || !strings.Contains(r.String(), "new") {
				t.Errorf("read %d returned %v, want the transaction's value", i, r)
			}
		}
		w.wantIdle()
	})
}

func wireAppend(key, value string) *flotillav1.Op {
	return &flotillav1.Op{Op: &flotillav1.Op_Append{Append: &flotillav1.Append{Key: []byte(key), Value: []byte(value)}}}
}

// TestLocksAreTakenInOrder queues two transactions for a key, with a plain write between them. They must run in the
// order of arrival.
func TestLocksAreTakenInOrder(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		key := keyIn(0)
		firstPrepare, _ := w.txnRequests(txnPart(0, wireAppend(key, "a")), txnPart(3, wireGet(keyIn(3))))
		w.wantCode(w.do(firstPrepare), flotillav1.Code_OK)
		refusedPrepare, _ := w.txnRequests(txnPart(0, wireAppend(key, "no")), txnPart(3, wireGet(keyIn(3))))
		if r := w.wantCode(w.do(refusedPrepare), flotillav1.Code_BUSY); !r.Locked {
			t.Errorf("the refusal does not mention the lock: %v", r)
		}
		secondPrepare, _ := w.txnRequests(txnPart(0, wireAppend(key, "b")), txnPart(3, wireGet(keyIn(3))))
		thirdPrepare, _ := w.txnRequests(txnPart(0, wireAppend(key, "d")), txnPart(3, wireGet(keyIn(3))))
		secondPrepare.Txn.Wait, thirdPrepare.Txn.Wait = true, true
		secondResponse := w.doAsync(secondPrepare)
		write := w.doAsync(shardRequest(0, wireAppend(key, "c")))
		thirdResponse := w.doAsync(thirdPrepare)
		w.wantPending(secondResponse, write, thirdResponse)
		w.wantCode(w.do(w.resolveRequest(firstPrepare, flotillav1.Txn_COMPARED)), flotillav1.Code_OK)
		w.wantCode(<-secondResponse, flotillav1.Code_OK)
		w.wantPending(thirdResponse)
		w.wantCode(w.do(w.resolveRequest(secondPrepare, flotillav1.Txn_COMPARED)), flotillav1.Code_OK)
		w.wantCode(<-write, flotillav1.Code_OK)
		w.wantCode(<-thirdResponse, flotillav1.Code_OK)
		w.wantCode(w.do(w.resolveRequest(thirdPrepare, flotillav1.Txn_ABORTED)), flotillav1.Code_OK)
		if got := w.readValue(0); got != "abc" {
			t.Errorf("the value is %q, want abc", got)
		}
		w.wantIdle()
	})
}

// TestAClientThatFallsSilent lets a client stop before or after it decides its transaction. The groups must resolve the
// locks that it leaves.
func TestAClientThatFallsSilent(t *testing.T) {
	for _, c := range []struct {
		name      string
		isDecided bool
		want      string
	}{
		{name: "before it decides", isDecided: false, want: ""},
		{name: "after it has decided", isDecided: true, want: "new"},
	} {
		t.Run(c.name, func(t *testing.T) {
			withTxnGroups(t, func(t *testing.T, w *txnGroups) {
				prepare, decide := w.txnRequests(txnPart(0, wirePut(keyIn(0), "new")), txnPart(3, wirePut(keyIn(3), "new")))
				w.wantCode(w.do(prepare), flotillav1.Code_OK)
				w.partitioned.Store(true)
				if c.isDecided {
					w.wantCode(w.do(decide), flotillav1.Code_OK)
				}
				read := w.doAsync(shardRequest(0, wireGet(keyIn(0))))
				time.Sleep(5 * time.Second)
				w.wantPending(read)
				w.partitioned.Store(false)
				if r := w.wantCode(<-read, flotillav1.Code_OK); string(r.Results[0].Value) != c.want {
					t.Errorf("the participant has %q, want %q", r.Results[0].Value, c.want)
				}
				if got := w.readValue(3); got != c.want {
					t.Errorf("the home has %q, want %q", got, c.want)
				}
				if lateResponse := w.wantCode(w.do(decide), flotillav1.Code_OK); (lateResponse.Verdict == flotillav1.Txn_COMPARED) != c.isDecided {
					t.Errorf("a late DECIDE got %v, want COMPARED only if the client had decided before", lateResponse)
				}
				w.wantIdle()
			})
		})
	}
}

// TestAClientThatRepeatsPrepareIsNotInDoubt keeps a transaction open for a long time by repeating PREPARE. The
// transaction must not be aborted.
func TestAClientThatRepeatsPrepareIsNotInDoubt(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		prepare, decide := w.txnRequests(txnPart(0, wirePut(keyIn(0), "new")), txnPart(3, wirePut(keyIn(3), "new")))
		repeatedPrepare := txnStepRequest(&flotillav1.TxnNumber{ClientId: 1, BirthMs: w.sessionBirthMs, Seq: prepare.Session.Seq}, &flotillav1.Txn{Step: flotillav1.Txn_PREPARE, Home: prepare.Txn.Home})
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		entriesBefore := w.participant.host.committedEntries()
		for range 50 {
			time.Sleep(100 * time.Millisecond)
			if r := w.wantCode(w.do(repeatedPrepare), flotillav1.Code_OK); r.Verdict != flotillav1.Txn_COMPARED {
				t.Fatalf("the repeated PREPARE got %v, want the verdict COMPARED", r)
			}
		}
		if n := w.participant.host.committedEntries() - entriesBefore; n != 0 {
			t.Errorf("the repeated PREPAREs took %d entries, want 0", n)
		}
		if r := w.wantCode(w.do(decide), flotillav1.Code_OK); r.Verdict != flotillav1.Txn_COMPARED {
			t.Errorf("DECIDE returned %v, want the verdict COMPARED", r)
		}
		w.wantIdle()
	})
}

// TestPrepareReportsTheSizeOfItsResults checks that the response to PREPARE has the size of the results, also if the
// client retries after a lost response.
func TestPrepareReportsTheSizeOfItsResults(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		prepare, decide := w.txnRequests(txnPart(0, wirePut(keyIn(0), "seven b")), txnPart(3, wirePut(keyIn(3), "b")))
		// With Results, the response comes only after the participant has unlocked its key.
		decide.Txn.Results = true
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		w.wantCode(w.do(decide), flotillav1.Code_OK)
		prepare, decide = w.txnRequests(txnPart(0, wireGet(keyIn(0))), txnPart(3, wirePut(keyIn(3), "c")))
		const want = 7 + 16 // Each result has an overhead.
		for range 2 {
			if r := w.wantCode(w.do(prepare), flotillav1.Code_OK); r.ResultBytes != want {
				t.Errorf("PREPARE reports %d bytes of results, want %d", r.ResultBytes, want)
			}
		}
		w.wantCode(w.do(decide), flotillav1.Code_OK)
		w.wantIdle()
	})
}

// TestWaitingForALockEnds checks that requests stop waiting for a lock when they time out, or when the leader changes.
func TestWaitingForALockEnds(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		prepare, _ := w.txnRequests(txnPart(0, wirePut(keyIn(0), "new")), txnPart(3, wirePut(keyIn(3), "new")))
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		w.partitioned.Store(true)
		for _, q := range []*flotillav1.Request{shardRequest(0, wireGet(keyIn(0))), shardRequest(0, wireScan()), shardRequest(0, wirePut(keyIn(0), "other"))} {
			q.TimeoutMs = 2000
			if r := w.wantCode(w.do(q), flotillav1.Code_BUSY); !r.Locked || !strings.Contains(r.Message, "waits for group 8") {
				t.Errorf("a request that timed out got %v, want it to name the lock and the group that it waits for", r)
			}
		}
		write, scan := w.doAsync(shardRequest(0, wirePut(keyIn(0), "other"))), w.doAsync(shardRequest(0, wireScan()))
		w.wantPending(write, scan)
		w.participant.host.withLock(func() { w.participant.host.leader = 5 })
		w.wantCode(<-write, flotillav1.Code_NOT_LEADER)
		w.wantCode(<-scan, flotillav1.Code_NOT_LEADER)
		w.participant.host.withLock(func() { w.participant.host.leader = selfNode })
		w.partitioned.Store(false)
		time.Sleep(10 * time.Second)
		if got := w.readValue(0); got != "" {
			t.Errorf("the key has the value %q, but no write was answered OK", got)
		}
		w.wantIdle()
	})
}

// TestADecisionOutlivesItsReplica removes or stops a replica while a client waits for the results of a committed
// transaction. The response must not say that there was no effect, or the client would run the transaction again.
func TestADecisionOutlivesItsReplica(t *testing.T) {
	for name, removeReplica := range map[string]func(*txnGroups){
		"removed": func(w *txnGroups) { w.home.server.forget(w.home.server.group(w.home.id)) },
		"stopped": func(w *txnGroups) { w.home.server.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			withTxnGroups(t, func(t *testing.T, w *txnGroups) {
				prepare, decide := w.txnRequests(txnPart(0, wirePut(keyIn(0), "a")), txnPart(3, wirePut(keyIn(3), "b")))
				w.wantCode(w.do(prepare), flotillav1.Code_OK)
				w.partitioned.Store(true)
				decide.Txn.Results = true
				answer := w.doAsync(decide)
				w.wantPending(answer)
				removeReplica(w)
				if r := <-answer; r.GetCode() != flotillav1.Code_UNKNOWN {
					t.Errorf("a committed transaction got %v: %s; want UNKNOWN", r.GetCode(), r.GetMessage())
				}
				time.Sleep(time.Second) // Let the messages in flight finish.
			})
		})
	}
}

// TestAHomeWithoutAQuorumDecidesNothing checks that a leader without a quorum does not append a Decide to its log. The
// transaction would then be in doubt, and the participant's keys would stay locked.
func TestAHomeWithoutAQuorumDecidesNothing(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		prepare, decide := w.txnRequests(txnPart(0, wirePut(keyIn(0), "a")), txnPart(3, wirePut(keyIn(3), "b")))
		w.wantCode(w.do(prepare), flotillav1.Code_OK)
		w.home.quorumLost.Store(true)
		w.wantCode(w.do(decide), flotillav1.Code_UNAVAILABLE)
		w.home.quorumLost.Store(false)
		if b := w.readValue(3); b != "" {
			t.Errorf("the home has written %q, want nothing", b)
		}
		w.wantIdle()
	})
}

// TestALockOutOfOrderYields lets two transactions with different homes wait for each other, while both clients are alive.
func TestALockOutOfOrderYields(t *testing.T) {
	withTxnGroups(t, func(t *testing.T, w *txnGroups) {
		low, high := txnPart(0, wireAppend(keyIn(0), "x")), txnPart(2, wireAppend(keyIn(2), "x"))
		prepare, decide := w.txnRequests(low, high)
		yieldingPrepare, yieldingDecide := w.txnRequests(high, low)
		yieldingPrepare.Txn.Yields = true
		for _, q := range []*flotillav1.Request{prepare, yieldingPrepare} {
			q.Txn.PatienceMs = 30_000
			w.wantCode(w.do(q), flotillav1.Code_OK)
		}
		yielded := w.doAsync(yieldingDecide)
		if r := w.do(decide); r.Verdict != flotillav1.Txn_COMPARED {
			t.Errorf("the transaction in order got %v, want COMPARED", r)
		}
		if r := <-yielded; r.Verdict != flotillav1.Txn_ABORTED {
			t.Errorf("the other one got %v, want ABORTED", r)
		}
		if got := w.readValue(0) + w.readValue(2); got != "xx" {
			t.Errorf("the keys hold %q, want one x each", got)
		}
		w.wantIdle()
	})
}
