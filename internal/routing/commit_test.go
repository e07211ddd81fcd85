package routing

import (
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// In testMap, shards 0 and 2 belong to group 2, which node 1 leads. Shards 1 and 3 belong to group 3, which node 2
// leads. Group 3 is the home of transactions that use both groups.
//
// The arguments of put, puts, gets, warmUp and stepToShard are shards. Those of takeRequest and stepToNode are node IDs.
// A session numbers its writes 2, 4, 6 and so on. Each attempt of a transaction takes one number for each of its groups.

// puts returns a request that writes one key in each shard.
func puts(shards ...shardmap.ShardID) *flotillav1.Request {
	q := new(flotillav1.Request)
	for _, s := range shards {
		q.Ops = append(q.Ops, put(s).Ops...)
	}
	return q
}

func gets(shards ...shardmap.ShardID) *flotillav1.Request {
	q := new(flotillav1.Request)
	for _, s := range shards {
		q.Ops = append(q.Ops, get(s).Ops...)
	}
	return q
}

// stepToNode removes and returns the request of a step that was sent to the given node.
func (b *bench) stepToNode(node raft.NodeID, step flotillav1.Txn_Step) *flotillav1.Request {
	b.t.Helper()
	for i, s := range b.sends {
		if s.To.Addr == addrOf(node) && s.Request.GetTxn().GetStep() == step {
			b.sends = append(b.sends[:i:i], b.sends[i+1:]...)
			return s.Request
		}
	}
	b.t.Fatalf("no %v was sent to node %d; the sent requests are %v", step, node, b.sends)
	return nil
}

// comparesHold sets the verdict of a step in which all compares hold.
func comparesHold(p *flotillav1.Response) { p.Verdict = flotillav1.Txn_COMPARED }

func versions(values ...uint64) (results []*flotillav1.Result) {
	for _, v := range values {
		results = append(results, &flotillav1.Result{Version: v})
	}
	return results
}

func TestAWriteToTwoGroupsIsPreparedAndDecided(t *testing.T) {
	b := newBench(t)
	b.submit(puts(1, 0, 3, 2))
	prepare := b.stepToNode(1, flotillav1.Txn_PREPARE)
	probe := b.stepToNode(2, flotillav1.Txn_READ)
	b.expectQuiet()
	if txn := prepare.Txn; prepare.Shard != 2 || prepare.Group != 2 || len(txn.Parts) != 2 || txn.Parts[0].Shard != 0 || txn.Home.GetShard() != 3 || txn.Wait {
		t.Fatalf("sent %v, want a Prepare for shards 0 and 2 that names shard 3 as the home and does not wait", prepare)
	}
	b.answer(probe, flotillav1.Code_OK)
	b.expectQuiet()
	b.answer(prepare, flotillav1.Code_OK, comparesHold)
	decide := b.stepToNode(2, flotillav1.Txn_DECIDE)
	if txn := decide.Txn; txn.Verdict != flotillav1.Txn_COMPARED || !txn.Results || len(txn.Participants) != 1 ||
		txn.Participants[0].Seq != prepare.Session.Seq || txn.Participants[0].Shard != 2 || decide.Session.Seq != prepare.Txn.Home.Seq {
		t.Fatalf("sent %v after %v, want a Decide that lists this Prepare and has the number that it announced", decide, prepare)
	}
	b.answer(decide, flotillav1.Code_OK, comparesHold, func(p *flotillav1.Response) {
		p.Results = versions(11, 13)
		p.Parts = []*flotillav1.TxnAnswer{{Shard: 2, Results: versions(10, 12)}}
	})
	d := b.takeDelivery()
	if d.Failure != nil || !d.Response.Compared {
		t.Fatalf("ended with the failure %+v and the response %v, want a success", d.Failure, d.Response)
	}
	for i, want := range []uint64{11, 10, 13, 12} {
		if got := d.Response.Results[i].Version; got != want {
			t.Errorf("result %d has version %d, want %d", i, got, want)
		}
	}
	b.expectQuiet()
}

// wideBench has four shards, each in its own group. The groups have the IDs 2 to 5, and node 1 leads them all.
func wideBench(t *testing.T) *bench {
	b := emptyBench(t)
	b.do(func() { b.r.MapChanged(b.now, wideMap(10)) })
	return b
}

func wideMap(revision uint64) *shardmap.Map {
	m := testMap(revision)
	m.Groups = nil
	for s := range m.Shards {
		id := raft.GroupID(2 + s)
		m.Shards[s].Group = id
		m.Groups = append(m.Groups, shardmap.Group{ID: id, Members: []shardmap.Member{{Replica: 1, Node: 1}, {Replica: 2, Node: 2}}})
	}
	return m
}

// warmUp completes a read of a shard, so that a later transaction need not probe the shard's group.
func (b *bench) warmUp(shard shardmap.ShardID) {
	b.t.Helper()
	b.submit(get(shard))
	b.answer(b.takeRequest(raft.NodeID(1)), flotillav1.Code_OK)
	b.expectSuccess()
}

// stepToShard removes and returns the request of a step that was sent to the given shard.
func (b *bench) stepToShard(shard shardmap.ShardID, step flotillav1.Txn_Step) *flotillav1.Request {
	b.t.Helper()
	for i, s := range b.sends {
		if s.Request.GetShard() == uint64(shard) && s.Request.GetTxn().GetStep() == step {
			b.sends = append(b.sends[:i:i], b.sends[i+1:]...)
			return s.Request
		}
	}
	b.t.Fatalf("no %v was sent to shard %d; the sent requests are %v", step, shard, b.sends)
	return nil
}

// acceptPrepares accepts the Prepares of a transaction whose home is the last shard, and returns its Decide.
func (b *bench) acceptPrepares(shards ...shardmap.ShardID) (decide *flotillav1.Request) {
	b.t.Helper()
	last := len(shards) - 1
	for _, shard := range shards[:last] {
		b.answer(b.stepToShard(shard, flotillav1.Txn_PREPARE), flotillav1.Code_OK, comparesHold)
	}
	return b.stepToShard(shards[last], flotillav1.Txn_DECIDE)
}

// committedBy fills in the response to a Decide that has one operation in each shard.
func committedBy(participants ...shardmap.ShardID) func(*flotillav1.Response) {
	return func(p *flotillav1.Response) {
		p.Verdict = flotillav1.Txn_COMPARED
		p.Results = versions(1)
		for _, s := range participants {
			p.Parts = append(p.Parts, &flotillav1.TxnAnswer{Shard: uint64(s), Results: versions(1)})
		}
	}
}

func keyIsLocked(p *flotillav1.Response) { p.Locked = true }

func verdictIs(v flotillav1.Txn_Verdict) func(*flotillav1.Response) {
	return func(p *flotillav1.Response) { p.Verdict = v }
}

func TestShardsOfOneGroupNeedOnlyADecide(t *testing.T) {
	b := newBench(t)
	b.submit(puts(3, 1))
	q := b.takeRequest(2)
	if txn := q.Txn; txn.GetStep() != flotillav1.Txn_DECIDE || len(txn.Participants) != 0 || txn.Verdict != flotillav1.Txn_COMPARED || txn.Results || q.Shard != 3 {
		t.Fatalf("sent %v, want a Decide to shard 3 without participants", q)
	}
	b.answer(q, flotillav1.Code_OK, comparesHold, func(p *flotillav1.Response) { p.Results = versions(21, 23) })
	if d := b.takeDelivery(); d.Response.GetResults()[0].GetVersion() != 23 {
		t.Fatalf("the response is %v, want version 23 first", d.Response)
	}
}

func TestPreparesGoOutTogetherUntilOneMeetsALock(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	b.submit(puts(0, 1, 2, 3))
	acceptedPrepare, refusedPrepare, latePrepare := b.stepToShard(0, flotillav1.Txn_PREPARE), b.stepToShard(1, flotillav1.Txn_PREPARE), b.stepToShard(2, flotillav1.Txn_PREPARE)
	b.answer(acceptedPrepare, flotillav1.Code_OK, comparesHold)
	b.answer(refusedPrepare, flotillav1.Code_BUSY, keyIsLocked)

	// The router releases every group that may have prepared. The next attempt waits for locks where the conflict was.
	for _, q := range []*flotillav1.Request{acceptedPrepare, latePrepare} {
		r := b.stepToShard(shardmap.ShardID(q.Shard), flotillav1.Txn_RESOLVE)
		if n := r.Txn.Participant; r.Txn.Verdict != flotillav1.Txn_ABORTED || n.Seq != q.Session.Seq || n.ClientId != q.Session.ClientId || n.Shard != q.Shard || r.Session != nil {
			t.Fatalf("%v does not release %v", r, q.Session)
		}
		b.answer(r, flotillav1.Code_OK, verdictIs(flotillav1.Txn_ABORTED))
	}
	lower, waiting := b.stepToShard(0, flotillav1.Txn_PREPARE), b.stepToShard(1, flotillav1.Txn_PREPARE)
	b.answer(lower, flotillav1.Code_OK, comparesHold)
	b.expectQuiet() // With locks in a higher group, the wait could be a deadlock.
	b.answer(waiting, flotillav1.Code_OK, comparesHold)
	higher := b.takeRequest(1)
	if lower.Txn.Wait || !waiting.Txn.Wait || higher.Txn.Wait || higher.Txn.Home.GetSeq() != 16 {
		t.Fatalf("sent %v, %v and %v, want only the second to wait for locks", lower, waiting, higher)
	}
	b.answer(higher, flotillav1.Code_OK, comparesHold)
	decide := b.takeRequest(1)
	// This response arrives too late to matter.
	b.answer(latePrepare, flotillav1.Code_OK, comparesHold)
	b.expectQuiet()
	b.answer(decide, flotillav1.Code_OK, committedBy(0, 1, 2))
	b.expectSuccess()
}

// TestABusyGroupDoesNotHoldUpTheOthers checks that the other groups are released, because the busy group's transactions
// may be waiting for their locks.
func TestABusyGroupDoesNotHoldUpTheOthers(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	b.submit(puts(0, 1, 3))
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_OK, comparesHold)
	b.answer(b.stepToShard(1, flotillav1.Txn_PREPARE), flotillav1.Code_BUSY)
	b.stepToShard(0, flotillav1.Txn_RESOLVE)
	b.expectQuiet()
	b.advanceTime()
	b.answer(b.acceptPrepares(0, 1, 3), flotillav1.Code_OK, committedBy(0, 1))
	b.expectSuccess()
}

func TestAFalseCompareEndsTheCallWithoutADecision(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	q := puts(0, 1, 3)
	q.Compares = []*flotillav1.Compare{{Target: flotillav1.Compare_ABSENT, Key: keyIn(1)}}
	b.submit(q)
	first, second := b.stepToShard(0, flotillav1.Txn_PREPARE), b.stepToShard(1, flotillav1.Txn_PREPARE)
	if len(first.Txn.Parts[0].Compares) != 0 || len(second.Txn.Parts[0].Compares) != 1 {
		t.Fatalf("sent %v and %v, want the compare only in the second", first, second)
	}
	b.answer(second, flotillav1.Code_OK, verdictIs(flotillav1.Txn_NOT_COMPARED))
	if d := b.takeDelivery(); d.Failure != nil || d.Response.Compared || len(d.Response.Results) != 0 {
		t.Fatalf("ended with the failure %+v and the response %v, want a false condition and no results", d.Failure, d.Response)
	}
	b.stepToShard(0, flotillav1.Txn_RESOLVE)
	b.stepToShard(1, flotillav1.Txn_RESOLVE)
	b.expectQuiet()
}

func TestTheOtherwiseBranchIsDecided(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	q := puts(0, 3)
	q.Compares = []*flotillav1.Compare{{Target: flotillav1.Compare_ABSENT, Key: keyIn(0)}}
	q.Otherwise = gets(3, 0, 3).Ops
	b.submit(q)
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_OK, verdictIs(flotillav1.Txn_NOT_COMPARED))
	decide := b.stepToShard(3, flotillav1.Txn_DECIDE)
	if decide.Txn.Verdict != flotillav1.Txn_NOT_COMPARED {
		t.Fatalf("sent %v, want the verdict NOT_COMPARED", decide)
	}
	b.answer(decide, flotillav1.Code_OK, verdictIs(flotillav1.Txn_NOT_COMPARED), func(p *flotillav1.Response) {
		p.Results = versions(1, 3)
		p.Parts = []*flotillav1.TxnAnswer{{Shard: 0, Results: versions(2)}}
	})
	d := b.takeDelivery()
	if d.Response.GetCompared() || len(d.Response.GetResults()) != 3 {
		t.Fatalf("the response is %v, want the 3 results of the other branch", d.Response)
	}
	for i, r := range d.Response.Results {
		if r.Version != uint64(i+1) {
			t.Errorf("result %d is %v, want version %d", i, r, i+1)
		}
	}
}

// TestABlindCallerDoesNotWaitForParticipants checks that a blind call skips the participants' results, but only if they
// contain nothing but versions.
func TestABlindCallerDoesNotWaitForParticipants(t *testing.T) {
	incr := &flotillav1.Op{Op: &flotillav1.Op_Incr{Incr: &flotillav1.Incr{Key: keyIn(0), By: 1}}}
	putPrevious := &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: keyIn(0), Previous: true}}}
	putIfAbsent := &flotillav1.Op{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: keyIn(0), Condition: flotillav1.Put_IF_ABSENT}}}
	for _, c := range []struct {
		name         string
		blind        bool
		extraOps     []*flotillav1.Op
		wantsResults bool
	}{
		{name: "puts", blind: true},
		{name: "not blind", wantsResults: true},
		{name: "increment", blind: true, extraOps: []*flotillav1.Op{incr}, wantsResults: true},
		{name: "previous value", blind: true, extraOps: []*flotillav1.Op{putPrevious}, wantsResults: true},
		{name: "condition", blind: true, extraOps: []*flotillav1.Op{putIfAbsent}, wantsResults: true},
		{name: "at home", blind: true, extraOps: get(3).Ops},
		{name: "only compared"},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := wideBench(t)
			b.warmUp(3)
			q := puts(0, 3)
			if c.name == "only compared" {
				q = put(3)
				q.Compares = []*flotillav1.Compare{{Key: keyIn(0)}}
			}
			q.Ops = append(q.Ops, c.extraOps...)
			b.do(func() { b.r.Submit(b.now, &Call{Request: q, Deadline: b.now.Add(time.Second), Blind: c.blind}) })
			decide := b.acceptPrepares(0, 3)
			if decide.Txn.Results != c.wantsResults {
				t.Fatalf("results = %v, want %v", decide.Txn.Results, c.wantsResults)
			}
			if c.wantsResults {
				return
			}
			b.answer(decide, flotillav1.Code_OK, comparesHold, func(p *flotillav1.Response) { p.Results = versions(make([]uint64, len(decide.Txn.Parts[0].Ops))...) })
			if d := b.takeDelivery(); d.Failure != nil || len(d.Response.Results) != len(q.Ops) || d.Response.Results[0].GetStatus() != flotillav1.Result_DONE {
				t.Fatalf("ended with the failure %+v and the response %v, want a result for each operation", d.Failure, d.Response)
			}
		})
	}
}

func TestACallThatEndsBeforeItsDecideHasNoEffect(t *testing.T) {
	for name, end := range map[string]func(*bench, *Call){
		"deadline": func(b *bench, c *Call) { b.now = c.Deadline; b.do(func() { b.r.Tick(b.now) }) },
		"cancel":   func(b *bench, c *Call) { b.do(func() { b.r.Cancel(b.now, c, ReasonDeadline) }) },
		"close":    func(b *bench, _ *Call) { b.do(func() { b.r.CancelAll(b.now, ReasonDeadline) }) },
	} {
		t.Run(name, func(t *testing.T) {
			b := wideBench(t)
			b.warmUp(3)
			c := b.submit(puts(0, 1, 3))
			b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_OK, comparesHold)
			b.stepToShard(1, flotillav1.Txn_PREPARE)
			end(b, c)
			b.expectFailure(ReasonDeadline, false /* mayHaveEffect */)
			b.stepToShard(0, flotillav1.Txn_RESOLVE)
			b.stepToShard(1, flotillav1.Txn_RESOLVE)
			b.expectQuiet()
		})
	}
}

func TestACallThatEndsAfterItsDecideMayHaveHadAnEffect(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	c := b.submit(puts(0, 3))
	decide := b.acceptPrepares(0, 3)
	b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
	f := b.expectFailure(ReasonCancelled, true /* mayHaveEffect */)
	if s := decide.Session; f.Write != (WriteID{Client: s.ClientId, BirthMS: s.BirthMs, Shard: 3, Seq: s.Seq}) {
		t.Errorf("the write has the ID %+v, want the home's number %v", f.Write, s)
	}
	// The participant is not released, because that could leave the transaction half applied.
	b.expectQuiet()
}

func TestATransactionStartsAgainIfAPrepareFindsItsShardMoved(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	b.submit(puts(0, 2, 3))
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_OK, comparesHold)
	b.answer(b.stepToShard(2, flotillav1.Txn_PREPARE), flotillav1.Code_MOVED, ownerIs(5))
	b.stepToShard(0, flotillav1.Txn_RESOLVE)
	prepare := b.takeRequest(1)
	if prepare.Shard != 0 || prepare.Txn.Wait || prepare.Session.Seq != 8 {
		t.Fatalf("sent %v, want a new Prepare to shard 0 with number 8", prepare)
	}
	b.answer(prepare, flotillav1.Code_OK, comparesHold)
	if decide := b.takeRequest(1); len(decide.Txn.Parts) != 2 || decide.Group != 5 || decide.Session.Seq != 10 {
		t.Fatalf("sent %v, want a Decide with both shards that the home now has", decide)
	}
}

// TestAMapMayMoveAStepThatWaits checks that the transaction starts again if a new map moves the shard of a waiting
// step. The step was built for the old group's shards.
func TestAMapMayMoveAStepThatWaits(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	b.submit(puts(0, 3))
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_BUSY, keyIsLocked)
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_BUSY)
	m := wideMap(11)
	m.Shards[0] = shardmap.Assignment{Group: 3, Generation: 2}
	b.do(func() { b.r.MapChanged(b.now, m) })
	b.advanceTime()
	if q := b.takeRequest(1); q.Txn.Step != flotillav1.Txn_PREPARE || q.Group != 3 || q.Session.Seq != 10 {
		t.Fatalf("sent %v, want a Prepare to group 3 with a new number", q)
	}
}

// TestAGroupThatFailsDoesNotKeepOthersLocked checks that the other groups are released, and are locked again only when
// all groups respond.
func TestAGroupThatFailsDoesNotKeepOthersLocked(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	b.submit(puts(0, 1, 3))
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_OK, comparesHold)
	for range redirectsMax + 1 {
		b.answer(b.stepToShard(1, flotillav1.Txn_PREPARE), flotillav1.Code_NO_QUORUM)
	}
	b.stepToShard(0, flotillav1.Txn_RESOLVE)
	b.advanceTime()
	probe := b.takeRequest(1)
	if probe.Shard != 1 || probe.Txn.Step != flotillav1.Txn_READ {
		t.Fatalf("sent %v, want a probe of shard 1", probe)
	}
	b.answer(probe, flotillav1.Code_OK)
	b.answer(b.acceptPrepares(0, 1, 3), flotillav1.Code_OK, committedBy(0, 1))
	b.expectSuccess()
}

// A MOVED response to a step on several shards may name the shard that has moved. If it does not, the router waits for
// a new map.
func TestWhichOfSeveralShardsHasMoved(t *testing.T) {
	b := newBench(t)
	b.submit(puts(1, 3))
	b.answer(b.takeRequest(2), flotillav1.Code_MOVED, ownerIs(2), func(p *flotillav1.Response) { p.Parts = []*flotillav1.TxnAnswer{{Shard: 1}} })
	if prepare := b.stepToNode(1, flotillav1.Txn_PREPARE); prepare.Shard != 1 {
		t.Fatalf("sent %v, want a Prepare to shard 1", prepare)
	}

	b = newBench(t)
	b.submit(puts(1, 3))
	refreshesBefore := b.refreshes
	// The response does not say which shard has moved.
	b.answer(b.takeRequest(2), flotillav1.Code_MOVED, ownerIs(2))
	b.expectQuiet()
	if b.refreshes == refreshesBefore {
		t.Fatal("the router did not ask for a new map")
	}
	m := testMap(11)
	m.Shards[3] = shardmap.Assignment{Group: 2, Generation: 2}
	b.do(func() { b.r.MapChanged(b.now, m) })
	if prepare := b.stepToNode(1, flotillav1.Txn_PREPARE); prepare.Shard != 3 {
		t.Fatalf("sent %v, want a Prepare to shard 3", prepare)
	}
}

// TestADecideThatMovedIsCleared checks that the router asks for the outcome of a Decide whose shard has moved. If an
// earlier attempt may have had an effect, only the home's log can tell.
func TestADecideThatMovedIsCleared(t *testing.T) {
	start := func(t *testing.T) (*bench, *flotillav1.Request) {
		b := wideBench(t)
		b.warmUp(3)
		b.submit(puts(0, 3))
		decide := b.acceptPrepares(0, 3)
		b.answer(decide, flotillav1.Code_UNKNOWN)
		b.advanceTime()
		retry := b.stepToShard(3, flotillav1.Txn_DECIDE)
		expectSameNumber(t, decide, retry)
		b.answer(retry, flotillav1.Code_MOVED, ownerIs(4))
		q := b.takeRequest(1)
		if o := q.Outcome; q.Group != 4 || q.Shard != 3 || o.GetSeq() != decide.Session.Seq || o.GetClientId() != decide.Session.ClientId {
			t.Fatalf("sent %v, want an Outcome request for %v", q, decide.Session)
		}
		return b, q
	}
	outcome := func(o flotillav1.OutcomeState) func(*flotillav1.Response) {
		return func(p *flotillav1.Response) { p.Outcome = o }
	}
	t.Run("not applied", func(t *testing.T) {
		b, q := start(t)
		b.answer(q, flotillav1.Code_OK, outcome(flotillav1.OutcomeState_NOT_APPLIED))
		b.stepToShard(0, flotillav1.Txn_RESOLVE)
		if prepare := b.stepToShard(0, flotillav1.Txn_PREPARE); prepare.Session.Seq != 6 {
			t.Fatalf("sent %v, want a Prepare with the new number 6", prepare)
		}
	})
	t.Run("applied", func(t *testing.T) {
		b, q := start(t)
		b.answer(q, flotillav1.Code_OK, outcome(flotillav1.OutcomeState_APPLIED))
		decide := b.takeRequest(1)
		if decide.Group != 4 || decide.Txn.GetStep() != flotillav1.Txn_DECIDE || decide.Session.Seq != 4 {
			t.Fatalf("sent %v, want the Decide again, to group 4", decide)
		}
		// The router follows this move, because only the response is missing.
		b.answer(decide, flotillav1.Code_MOVED, ownerIs(2))
		decide = b.takeRequest(1)
		if decide.Group != 2 {
			t.Fatalf("sent %v, want the Decide to follow its shard to group 2", decide)
		}
		b.answer(decide, flotillav1.Code_OK, committedBy(0))
		b.expectSuccess()
		b.expectQuiet()
	})
	t.Run("session ended", func(t *testing.T) {
		b, q := start(t)
		b.answer(q, flotillav1.Code_OK, outcome(flotillav1.OutcomeState_EXPIRED))
		b.expectFailure(ReasonSessionExpired, true /* mayHaveEffect */)
		b.expectQuiet()
	})
	t.Run("deadline", func(t *testing.T) {
		b, _ := start(t)
		b.now = b.now.Add(time.Minute)
		b.do(func() { b.r.Tick(b.now) })
		b.expectFailure(ReasonDeadline, true /* mayHaveEffect */)
		b.expectQuiet()
	})
}

func TestAnExpiredSessionIsReplacedUnlessTheDecideIsInDoubt(t *testing.T) {
	for _, inDoubt := range []bool{false, true} {
		b := wideBench(t)
		b.warmUp(3)
		b.submit(puts(0, 3))
		decide := b.acceptPrepares(0, 3)
		if inDoubt {
			b.answer(decide, flotillav1.Code_UNKNOWN)
			b.advanceTime()
			decide = b.stepToShard(3, flotillav1.Txn_DECIDE)
		}
		b.answer(decide, flotillav1.Code_SESSION_EXPIRED)
		if inDoubt {
			b.expectFailure(ReasonSessionExpired, true /* mayHaveEffect */)
			b.expectQuiet()
			continue
		}
		b.stepToShard(0, flotillav1.Txn_RESOLVE)
		if retry := b.stepToShard(0, flotillav1.Txn_PREPARE); retry.Session.ClientId == decide.Session.ClientId {
			t.Fatalf("%v is in the old session", retry)
		}
	}
}

func TestATransactionThatItsHomeAbortedStartsAgain(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	b.submit(puts(0, 3))
	b.answer(b.acceptPrepares(0, 3), flotillav1.Code_UNKNOWN)
	b.advanceTime()
	b.answer(b.stepToShard(3, flotillav1.Txn_DECIDE), flotillav1.Code_OK, verdictIs(flotillav1.Txn_ABORTED))
	b.stepToShard(0, flotillav1.Txn_RESOLVE)
	b.advanceTime()
	if retry := b.stepToShard(0, flotillav1.Txn_PREPARE); retry.Session.Seq != 6 || !retry.Txn.Wait {
		t.Fatalf("sent %v, want a Prepare with the new number 6 that waits for locks", retry)
	}
}

// TestARefusedTransactionHasNoEffect checks that a refusal is definite even after an attempt with an unknown outcome,
// because the home has closed the number.
func TestARefusedTransactionHasNoEffect(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	b.submit(puts(0, 3))
	b.answer(b.acceptPrepares(0, 3), flotillav1.Code_UNKNOWN)
	b.advanceTime()
	b.answer(b.stepToShard(3, flotillav1.Txn_DECIDE), flotillav1.Code_INVALID, verdictIs(flotillav1.Txn_ABORTED), func(p *flotillav1.Response) { p.Message = "too long" })
	if f := b.expectFailure(ReasonInvalid, false /* mayHaveEffect */); f.Message != "too long" {
		t.Errorf("the message is %q, want that of the response", f.Message)
	}
	b.stepToShard(0, flotillav1.Txn_RESOLVE)
}

func TestPreparesAreRepeatedWhileTheTransactionWaits(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	b.submit(puts(0, 1, 3))
	prepares := []*flotillav1.Request{b.stepToShard(0, flotillav1.Txn_PREPARE), b.stepToShard(1, flotillav1.Txn_PREPARE)}
	// The other Prepare gets no response, but may have taken effect.
	b.answer(prepares[0], flotillav1.Code_OK, comparesHold)
	began := b.now
	for i := range 5 {
		b.advanceTime()
		for shard, first := range prepares {
			keepAlive := b.stepToShard(shardmap.ShardID(shard), flotillav1.Txn_PREPARE)
			expectSameNumber(t, first, keepAlive)
			if waited := b.now.Sub(began); len(keepAlive.Txn.Parts) != 0 || waited != time.Duration(i+1)*keepAliveEvery {
				t.Fatalf("after %v sent %v, want a Prepare without parts at each keepAliveEvery", waited, keepAlive)
			}
			// Only with HoldsLocks does a keep-alive pass the rate of a user in debt.
			if hasPrepared := shard == 0; keepAlive.Txn.HoldsLocks != hasPrepared {
				t.Fatalf("sent %v, want HoldsLocks only if the group has prepared", keepAlive)
			}
			if i != 2 {
				b.answer(keepAlive, []flotillav1.Code{flotillav1.Code_OK, flotillav1.Code_BUSY}[shard], comparesHold)
			}
		}
		b.expectQuiet()
	}
	b.advanceTime()
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_OK, verdictIs(flotillav1.Txn_ABORTED))
	b.stepToShard(0, flotillav1.Txn_RESOLVE)
	b.stepToShard(1, flotillav1.Txn_RESOLVE)
}

func TestAHomeThatWasNotHeardFromIsAskedFirst(t *testing.T) {
	b := wideBench(t)
	b.submit(puts(0, 3))
	probe := b.stepToShard(3, flotillav1.Txn_READ)
	if len(probe.Txn.Parts) != 1 || len(probe.Txn.Parts[0].Ops) != 0 {
		t.Fatalf("sent %v, want a probe without operations", probe)
	}
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_OK, comparesHold)
	b.expectQuiet()
	for range redirectsMax {
		b.answer(probe, flotillav1.Code_NO_QUORUM)
		probe = b.stepToShard(3, flotillav1.Txn_READ)
	}
	b.answer(probe, flotillav1.Code_NO_QUORUM)
	// The participant is released, so that no other caller has to wait for its locks.
	b.stepToShard(0, flotillav1.Txn_RESOLVE)
	b.now = b.now.Add(time.Minute)
	b.do(func() { b.r.Tick(b.now) })
	if f := b.expectFailure(ReasonDeadline, false /* mayHaveEffect */); f.Last != Cause(flotillav1.Code_NO_QUORUM) {
		t.Errorf("the last cause is %v, want no quorum", f.Last)
	}

	b = wideBench(t)
	b.warmUp(3)
	b.now = b.now.Add(answerAgeMax)
	b.submit(puts(0, 3))
	// The home has responded recently, so it gets no probe yet.
	prepare := b.takeRequest(1)
	b.now = b.now.Add(time.Millisecond)
	b.answer(prepare, flotillav1.Code_OK, comparesHold)
	b.answer(b.stepToShard(3, flotillav1.Txn_READ), flotillav1.Code_OK)
	b.stepToShard(3, flotillav1.Txn_DECIDE)
}

// TestParticipantResultsAreNotAcknowledgedBeforeTheyArrive checks that Session.Lowest does not pass a participant's
// number before its results have arrived.
func TestParticipantResultsAreNotAcknowledgedBeforeTheyArrive(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	b.submit(puts(0, 3))
	decide := b.acceptPrepares(0, 3)
	b.submit(put(0))
	if s := b.stepToShard(0, flotillav1.Txn_STEP_UNSPECIFIED).Session; s.Seq != 6 || s.Lowest != 2 || s.Watermark != 1 {
		t.Fatalf("the next write has the session %v, want Seq 6, Lowest 2 and Watermark 1", s)
	}
	b.answer(decide, flotillav1.Code_OK, committedBy(0))
	b.expectSuccess()
	b.submit(put(0))
	if s := b.takeRequest(1).Session; s.Lowest != 6 {
		t.Fatalf("after the answer the session is %v, want Lowest 6", s)
	}
}

// TestALostConnectionEndsAllStepsOnce checks that steps of the previous attempt are not sent again.
func TestALostConnectionEndsAllStepsOnce(t *testing.T) {
	b := wideBench(t)
	b.submit(gets(0, 1))
	m := wideMap(11)
	m.Shards[0] = shardmap.Assignment{Group: 3, Generation: 2}
	b.do(func() { b.r.MapChanged(b.now, m) })
	b.sends = nil
	b.do(func() { b.r.LinkDown(b.now, addrOf(1), nil, nil) })
	if len(b.sends) > 1 {
		t.Fatalf("sent %v, want one request, because one group now has both shards", b.sends)
	}
}

func TestAnIncompleteAnswerIsAnInternalError(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	b.submit(puts(0, 3))
	b.answer(b.acceptPrepares(0, 3), flotillav1.Code_OK, comparesHold, func(p *flotillav1.Response) { p.Results = versions(1) })
	b.expectFailure(ReasonInternal, true /* mayHaveEffect */)

	b.submit(puts(0, 3))
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_OK)
	b.expectFailure(ReasonInternal, false /* mayHaveEffect */)
}

func TestClearsAndTooLargeRequestsOnSeveralShardsAreRefused(t *testing.T) {
	b := newBench(t)
	q := puts(0, 1)
	q.Ops = append(q.Ops, &flotillav1.Op{Op: &flotillav1.Op_Clear{Clear: &flotillav1.Clear{}}})
	b.submit(q)
	if f := b.expectFailure(ReasonCrossShard, false /* mayHaveEffect */); f.Message == "" {
		t.Error("the failure has no message")
	}
	q = &flotillav1.Request{Ops: slices.Repeat(puts(0, 1).Ops, limits.RequestOpsMax/2+1)}
	b.submit(q)
	b.expectFailure(ReasonInvalid, false /* mayHaveEffect */)
	q = puts(0, 1, 2)
	for _, op := range q.Ops {
		op.GetPut().Value = make([]byte, limits.RequestBytesMax/3)
	}
	b.submit(q)
	b.expectFailure(ReasonInvalid, false /* mayHaveEffect */)
	b.expectQuiet()
}

// TestNodesResolveThroughTheRouter checks that a Resolve that a node submits is sent unchanged, and is retried.
func TestNodesResolveThroughTheRouter(t *testing.T) {
	b := newBench(t)
	b.submit(&flotillav1.Request{Shard: 1, Txn: &flotillav1.Txn{Step: flotillav1.Txn_RESOLVE, Participant: &flotillav1.TxnNumber{Shard: 1, Seq: 4}}})
	b.answer(b.stepToNode(2, flotillav1.Txn_RESOLVE), flotillav1.Code_MOVED, ownerIs(2))
	q := b.stepToNode(1, flotillav1.Txn_RESOLVE)
	if q.Session != nil || q.Txn.Participant.Seq != 4 {
		t.Fatalf("sent %v, want the Resolve unchanged", q)
	}
	b.answer(q, flotillav1.Code_UNKNOWN)
	b.advanceTime()
	b.answer(b.stepToNode(1, flotillav1.Txn_RESOLVE), flotillav1.Code_OK, verdictIs(flotillav1.Txn_ABORTED))
	if d := b.takeDelivery(); d.Response.GetVerdict() != flotillav1.Txn_ABORTED {
		t.Fatalf("ended with %+v, want the verdict ABORTED", d)
	}
}

// TestResultsOfAllGroupsHaveOneLimit checks that the router limits the total size of the results before the Decide. A
// response that is too large for a message would break the connection after the commit.
func TestResultsOfAllGroupsHaveOneLimit(t *testing.T) {
	write := puts(0, 1, 3)
	read := gets(0, 1, 3)
	read.Compares = []*flotillav1.Compare{{Key: keyIn(0)}}
	for _, c := range []struct {
		name    string
		request *flotillav1.Request
		// bytes is the size of each participant's results.
		bytes       uint64
		wantMessage string
	}{
		{"write", write, limits.EntryResultBytesMax / 2, ""},
		{"large write", write, limits.EntryResultBytesMax/2 + 1, overLimitMessage(limits.EntryResultBytesMax)},
		{"read", read, 28 << 20, ""},
		{"large read", read, 29 << 20, overLimitMessage(limits.RequestResultBytesMax)},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := wideBench(t)
			b.warmUp(3)
			b.submit(c.request)
			for _, shard := range []shardmap.ShardID{0, 1} {
				b.answer(b.stepToShard(shard, flotillav1.Txn_PREPARE), flotillav1.Code_OK, comparesHold, func(p *flotillav1.Response) { p.ResultBytes = c.bytes })
			}
			if c.wantMessage == "" {
				b.answer(b.stepToShard(3, flotillav1.Txn_DECIDE), flotillav1.Code_OK, committedBy(0, 1))
				b.expectSuccess()
				return
			}
			if f := b.expectFailure(ReasonInvalid, false /* mayHaveEffect */); f.Message != c.wantMessage {
				t.Errorf("failed with %q, want %q", f.Message, c.wantMessage)
			}
			b.stepToShard(0, flotillav1.Txn_RESOLVE)
			b.stepToShard(1, flotillav1.Txn_RESOLVE)
			b.expectQuiet()
		})
	}
}

// TestALargeTransactionPreparesOneGroupAtATime checks that a large transaction does not occupy all its groups at once.
func TestALargeTransactionPreparesOneGroupAtATime(t *testing.T) {
	// For each size of the request, want is how many Prepares are sent at once.
	for bytes, want := range map[int]int{1 << 20: 2, 64 << 20: 1} {
		b := wideBench(t)
		b.warmUp(3)
		b.do(func() {
			b.r.Submit(b.now, &Call{Request: puts(0, 1, 3), Deadline: b.now.Add(time.Minute), Bytes: bytes})
		})
		if len(b.sends) != want {
			t.Errorf("%d bytes: %d groups prepare at once, want %d", bytes, len(b.sends), want)
		}
	}
}

func TestResultsFromPrepareSaveTheLastStep(t *testing.T) {
	incr := []*flotillav1.Op{{Op: &flotillav1.Op_Incr{Incr: &flotillav1.Incr{Key: keyIn(0), By: 1}}}}
	for _, c := range []struct {
		name                      string
		request                   *flotillav1.Request
		asks, getsForecast, waits bool
	}{
		{name: "no versions", request: &flotillav1.Request{Ops: incr, SkipVersions: true}, asks: true, getsForecast: true},
		{name: "no forecast", request: &flotillav1.Request{Ops: incr, SkipVersions: true}, asks: true, waits: true},
		{name: "get", request: get(0), asks: true, getsForecast: true},
		{name: "version of an increment", request: &flotillav1.Request{Ops: incr}, waits: true},
		{name: "get after put", request: &flotillav1.Request{Ops: append(put(0).Ops, get(0).Ops...)}, waits: true},
		{name: "other branch", request: &flotillav1.Request{Ops: incr, Otherwise: incr, SkipVersions: true}, waits: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := wideBench(t)
			b.warmUp(3)
			c.request.Ops = append(c.request.Ops, put(3).Ops...)
			b.do(func() { b.r.Submit(b.now, &Call{Request: c.request, Deadline: b.now.Add(time.Second), Blind: true}) })
			prepare := b.stepToShard(0, flotillav1.Txn_PREPARE)
			b.answer(prepare, flotillav1.Code_OK, comparesHold, func(p *flotillav1.Response) {
				p.Results = nil
				if c.getsForecast {
					p.Results = []*flotillav1.Result{{Number: 7}}
				}
			})
			decide := b.stepToShard(3, flotillav1.Txn_DECIDE)
			if prepare.Txn.Results != c.asks || decide.Txn.Results != c.waits {
				t.Fatalf("Prepare asks for results: %t, Decide: %t; want %t and %t", prepare.Txn.Results, decide.Txn.Results, c.asks, c.waits)
			}
			if !c.waits {
				b.answer(decide, flotillav1.Code_OK, committedBy())
				if d := b.takeDelivery(); d.Failure != nil || d.Response.Results[0].Number != 7 {
					t.Errorf("ended with the failure %+v and the response %v, want the number 7", d.Failure, d.Response)
				}
			}
		})
	}
}

func TestARefusalIsNotHiddenByTheRetryOfAnotherStep(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	b.submit(puts(0, 1, 3))
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_UNAVAILABLE, func(p *flotillav1.Response) { p.Message = "no leader" })
	b.answer(b.stepToShard(1, flotillav1.Txn_PREPARE), flotillav1.Code_INVALID, func(p *flotillav1.Response) { p.Message = "forbidden" })
	if f := b.expectFailure(ReasonInvalid, false /* mayHaveEffect */); f.Last != Cause(flotillav1.Code_INVALID) || f.Message != "forbidden" {
		t.Errorf("failed with %+v, want the refusal", f)
	}
}
