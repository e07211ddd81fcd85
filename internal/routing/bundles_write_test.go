package routing

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// bundleWrites submits three writes of the shards 0 and 3 behind another one, and completes that. So they have just been
// sent as one bundle. The first is in the given lane, which may be nil.
func (b *bench) bundleWrites(lane *Lane) (members []*Call) {
	b.t.Helper()
	b.submit(puts(0, 3))
	members = append(members, b.submitIn(lane, puts(0, 3)), b.submit(puts(3, 0)), b.submit(puts(0, 3)))
	b.commit(b.acceptPrepares(0, 3))
	b.expectSuccess()
	return members
}

// commit answers a Decide whose members have one operation at the home and one in shard 0. Their versions count from 31
// at the home, and from 1 in shard 0.
func (b *bench) commit(decide *flotillav1.Request) {
	b.answer(decide, flotillav1.Code_OK, comparesHold, func(p *flotillav1.Response) {
		p.Parts = []*flotillav1.TxnAnswer{{Shard: 0}}
		for i := range uint64(len(decide.Txn.Parts[0].Ops)) {
			p.Results = append(p.Results, versions(31+i)...)
			p.Parts[0].Results = append(p.Parts[0].Results, versions(1+i)...)
		}
	})
}

// acceptAbort answers the Resolve that unlocks shard 0.
func (b *bench) acceptAbort() {
	b.t.Helper()
	b.answer(b.stepToShard(0, flotillav1.Txn_RESOLVE), flotillav1.Code_OK, verdictIs(flotillav1.Txn_ABORTED))
}

// expectPrepares checks the numbers of operations in the Prepares that were sent to shard 0.
func (b *bench) expectPrepares(opCounts ...int) {
	b.t.Helper()
	for _, want := range opCounts {
		if q := b.stepToShard(0, flotillav1.Txn_PREPARE); len(q.Txn.Parts[0].Ops) != want {
			b.t.Fatalf("sent %v, want %d operations", q, want)
		}
	}
}

func (b *bench) cancel(c *Call, mayHaveEffect bool) *Failure {
	b.t.Helper()
	b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
	return b.expectFailure(ReasonCancelled, mayHaveEffect)
}

func TestWritesInABundleGetTheirOwnResults(t *testing.T) {
	b := bundleBench(t)
	members := b.bundleWrites(nil)
	if prepare := b.sends[0].Request; !prepare.Txn.Wait {
		t.Errorf("sent %v, want a Prepare that waits for the key", prepare)
	}
	decide := b.acceptPrepares(0, 3)
	if decide.Txn.Members != 3 {
		t.Errorf("sent %v, want three members", decide)
	}
	b.commit(decide)
	b.expectVersions(members[0], 1, 31)
	b.expectVersions(members[1], 32, 2)
	b.expectVersions(members[2], 3, 33)
	b.expectIdle()
}

func TestWhichWritesStayOutOfBundles(t *testing.T) {
	deleteOp := func(d *flotillav1.Delete) *flotillav1.Op {
		d.Key = keyIn(0)
		return &flotillav1.Op{Op: &flotillav1.Op_Delete{Delete: d}}
	}
	for name, edit := range map[string]func(*flotillav1.Request){
		"condition":       func(q *flotillav1.Request) { q.Ops[0].GetPut().Condition = flotillav1.Put_IF_ABSENT },
		"previous value":  func(q *flotillav1.Request) { q.Ops[0].GetPut().Previous = true },
		"deleted version": func(q *flotillav1.Request) { q.Ops[0] = deleteOp(&flotillav1.Delete{Version: 1}) },
		"deleted value":   func(q *flotillav1.Request) { q.Ops[0] = deleteOp(&flotillav1.Delete{Previous: true}) },
	} {
		q := puts(0, 3)
		edit(q)
		if c := bundleBench(t).submit(q); c.state == stateInBundle {
			t.Errorf("%s: the call has joined a bundle", name)
		}
	}
}

func TestAWriteThatEndsBeforeTheDecideDissolvesItsBundle(t *testing.T) {
	b := bundleBench(t)
	members := b.bundleWrites(nil)
	b.expectPrepares(3)
	b.cancel(members[1], false /* mayHaveEffect */)
	b.acceptAbort()
	b.commit(b.acceptPrepares(0, 3))
	b.expectVersions(members[0], 1, 31)
	b.expectVersions(members[2], 2, 32)
	b.expectIdle()
}

func TestTheMembersOfARefusedBundleGetTheirOwnErrors(t *testing.T) {
	b := bundleBench(t)
	members := b.bundleWrites(nil)
	noSpace := func(p *flotillav1.Response) { p.NoSpace = true }
	b.answer(b.acceptPrepares(0, 3), flotillav1.Code_INVALID, noSpace)
	b.acceptAbort()
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_INVALID, noSpace)
	if f := b.expectFailure(ReasonInvalid, false /* mayHaveEffect */); f.Last != CauseNoSpace {
		t.Errorf("failed with %+v, want no space", f)
	}
	b.commit(b.acceptPrepares(0, 3))
	b.expectVersions(members[1], 31, 1)
	b.commit(b.acceptPrepares(0, 3))
	b.expectVersions(members[2], 1, 31)
	b.expectIdle()
}

func TestMembersShareAnUnknownOutcome(t *testing.T) {
	b := bundleBench(t)
	members := b.bundleWrites(nil)
	decide := b.acceptPrepares(0, 3)
	b.answer(decide, flotillav1.Code_INTERNAL)
	for _, c := range members {
		if f := b.deliveryOf(c).Failure; !f.Possible || f.Write != (WriteID{decide.Session.ClientId, decide.Session.BirthMs, 3, decide.Session.Seq}).withCommandIndex(allCommands) {
			t.Errorf("failed with %+v, want the unknown outcome of %v", f, decide.Session)
		}
	}
	b.expectIdle()
}

func TestTheNumberOfAMemberInDoubtStaysOpen(t *testing.T) {
	b := bundleBench(t)
	members := b.bundleWrites(nil)
	decide := b.acceptPrepares(0, 3)
	first := b.cancel(members[0], true /* mayHaveEffect */)
	b.cancel(members[1], true /* mayHaveEffect */)
	b.r.Forget(first.Write)
	b.commit(decide)
	b.expectVersions(members[2], 3, 33)
	b.submit(put(3))
	if q := b.takeRequest(1); q.Session.Lowest != decide.Session.Seq {
		t.Errorf("the next write has %v, which releases the response to %v", q.Session, decide.Session)
	}
}

func TestABundleWithAMemberInDoubtMakesNoFurtherAttempt(t *testing.T) {
	b := bundleBench(t)
	members := b.bundleWrites(nil)
	decide := b.acceptPrepares(0, 3)
	b.cancel(members[0], true /* mayHaveEffect */)
	b.answer(decide, flotillav1.Code_OK, verdictIs(flotillav1.Txn_ABORTED))
	b.acceptAbort()
	b.expectPrepares(2)
}

func TestALaneClosesTheNumberOfABundle(t *testing.T) {
	b := bundleBench(t)
	lane := new(Lane)
	members := b.bundleWrites(lane)
	decide := b.acceptPrepares(0, 3)
	b.cancel(members[0], true /* mayHaveEffect */)
	b.submitIn(lane, get(0))
	if q := b.takeRequest(1); q.Outcome != nil {
		t.Errorf("sent %v, but only the home's shards need to wait", q)
	}
	b.submitIn(lane, get(3))
	if q := b.takeRequest(1); q.Outcome.GetSeq() != decide.Session.Seq || q.Shard != 3 {
		t.Errorf("sent %v, want to close %v first", q, decide.Session)
	}
}

func TestABundleOfWritesDoesNotFollowAShard(t *testing.T) {
	b := bundleBench(t)
	b.bundleWrites(nil)
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_MOVED, ownerIs(3))
	b.expectPrepares(1, 1, 1)

	// The map changes while a bundle fills. Its second member would then need a third group.
	b = bundleBench(t)
	moveBack := b.lendShard1()
	b.submit(puts(0, 3))
	b.submit(puts(0, 3))
	b.submit(puts(0, 1, 3))
	b.submit(puts(0, 3))
	moveBack()
	b.commit(b.acceptPrepares(0, 3))
	b.expectPrepares(1, 2) // The other two form a new bundle.
}

func TestAStuckKeyOfOneMemberDelaysOtherWritesForHalfOfTheirTime(t *testing.T) {
	b := bundleBench(t)
	b.r.bundler.scheduler.CallsMin = 2
	for i := range byte(4) {
		q := puts(0, 1, 3)
		for key := []byte{i, 0}; ; key[1]++ {
			if q.Ops[0].GetPut().Key = key; shardmap.Shard(key, 4) == 0 {
				break
			}
		}
		b.submit(q)
	}
	began := b.now
	for b.now.Sub(began) < 5*time.Second {
		b.sends = nil
		b.advanceTime()
	}
	for _, c := range b.r.timers.heap {
		if c.state == stateInBundle {
			t.Fatal("a member still waits for its bundle")
		}
	}
}

func TestABundleDoesNotWaitForTheKeyOfAMemberThatHasLeft(t *testing.T) {
	b := bundleBench(t)
	members := b.bundleWrites(nil)
	decide := b.acceptPrepares(0, 3)
	b.cancel(members[0], true /* mayHaveEffect */)
	b.answer(decide, flotillav1.Code_BUSY, keyIsLocked)
	b.acceptAbort()
	b.commit(b.acceptPrepares(0, 3))
	b.expectVersions(members[1], 31, 1)
	b.expectVersions(members[2], 2, 32)
	b.expectIdle()
}

func TestAWriteJoinsABundleIfItsKeyHasBecomeHot(t *testing.T) {
	b := bundleBench(t)
	b.r.bundler.scheduler.CallsMin = 2
	early := b.submit(puts(0, 3))
	alone := b.stepToShard(0, flotillav1.Txn_PREPARE)
	b.submit(puts(0, 3))
	late := b.submit(puts(0, 3))
	b.answer(alone, flotillav1.Code_BUSY, keyIsLocked)
	b.commit(b.acceptPrepares(0, 3))
	b.expectSuccess()
	b.commit(b.acceptPrepares(0, 3))
	b.expectVersions(late, 1, 31)
	b.expectVersions(early, 2, 32)
	b.expectIdle()
}

func TestTheMemberOfARefusedBundleStaysAlone(t *testing.T) {
	b := bundleBench(t)
	b.bundleWrites(nil)
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_INVALID)
	for range 3 {
		b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_BUSY, keyIsLocked)
	}
	b.expectPrepares(1, 1, 1)
}

func TestCancelledWritesDoNotScatterTheOtherMembers(t *testing.T) {
	b := bundleBench(t)
	b.submit(puts(0, 3))
	var members []*Call
	for range 2 + 2*bundlesMax {
		members = append(members, b.submit(puts(0, 3)))
	}
	b.commit(b.acceptPrepares(0, 3))
	b.expectSuccess()
	for ; len(members) > 2; members = members[1:] {
		b.expectPrepares(len(members))
		b.cancel(members[0], false /* mayHaveEffect */)
		b.acceptAbort()
	}
	b.commit(b.acceptPrepares(0, 3))
	b.expectVersions(members[0], 1, 31)
	b.expectVersions(members[1], 2, 32)
	b.expectIdle()
}
