package routing

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestALaneHoldsBackCallsBehindARetry(t *testing.T) {
	b := newBench(t)
	var lane Lane
	b.submitIn(&lane, put(0))
	b.submitIn(&lane, get(0))
	// The read is not sent yet.
	first := b.takeRequest(1)
	b.answer(first, flotillav1.Code_NOT_LEADER, leaderIs(2))
	retry := b.takeRequest(2)
	b.answer(retry, flotillav1.Code_OK)
	b.expectSuccess()
	if q := b.takeRequest(2); q.GetSession() != nil {
		t.Fatalf("expected the read, sent %v", q)
	}
}

func TestALaneDoesNotHoldBackOtherShards(t *testing.T) {
	b := newBench(t)
	var lane Lane
	b.submitIn(&lane, put(0))
	b.submitIn(&lane, put(1))
	if len(b.sends) != 2 {
		t.Fatalf("%d requests sent, want 2", len(b.sends))
	}
}

func TestTheNumberOfAGivenUpWriteIsClosedBeforeTheLaneGoesOn(t *testing.T) {
	b := newBench(t)
	var lane Lane
	c := b.submitIn(&lane, put(0))
	b.submitIn(&lane, put(0))
	first := b.takeRequest(1)
	b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
	b.expectFailure(ReasonCancelled, true /* mayHaveEffect */)
	q := b.takeRequest(1)
	if q.GetOutcome().GetSeq() != first.GetSession().GetSeq() || q.GetOutcome().GetClientId() != first.GetSession().GetClientId() {
		t.Fatalf("sent %v, want an Outcome request that closes the abandoned write's number", q)
	}
	b.answer(q, flotillav1.Code_BUSY)
	b.advanceTime()
	b.answer(b.takeRequest(1), flotillav1.Code_OK)
	if next := b.takeRequest(1); next.GetSession().GetSeq() != 4 || next.GetSession().GetLowest() != 4 {
		t.Fatalf("sent %v, want the second write, with Seq and Lowest 4", next)
	}
}

func TestAGivenUpWriteIsClosedWhenAnotherCallFollows(t *testing.T) {
	b := newBench(t)
	var lane Lane
	c := b.submitIn(&lane, put(0))
	b.takeRequest(1)
	b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
	b.expectFailure(ReasonCancelled, true /* mayHaveEffect */)
	b.expectQuiet()
	b.submitIn(&lane, get(0))
	q := b.takeRequest(1)
	if q.GetOutcome() == nil {
		t.Fatalf("sent %v, want an Outcome request", q)
	}
	b.answer(q, flotillav1.Code_OK)
	b.answer(b.takeRequest(1), flotillav1.Code_OK)
	b.expectSuccess()
	if len(lane.queues) != 0 {
		t.Fatal("the lane keeps a queue")
	}
}

// noStep is the value of Txn.Step for a request that is not part of a transaction.
const noStep = flotillav1.Txn_STEP_UNSPECIFIED

func TestATransactionWaitsUntilItIsFirstInAllItsShards(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	lane := new(Lane)
	b.submitIn(lane, put(0))
	b.submitIn(lane, put(3))
	b.submitIn(lane, puts(0, 3))
	// This write must wait for the transaction.
	b.submitIn(lane, put(3))
	// This write is independent of the transaction.
	b.submitIn(lane, put(1))
	shard0Write, shard3Write, shard1Write := b.stepToShard(0, noStep), b.stepToShard(3, noStep), b.stepToShard(1, noStep)
	b.expectQuiet()
	b.answer(shard1Write, flotillav1.Code_OK)
	b.expectSuccess()
	b.answer(shard0Write, flotillav1.Code_OK)
	b.expectSuccess()
	b.expectQuiet()
	b.answer(shard3Write, flotillav1.Code_OK)
	b.expectSuccess()
	decide := b.acceptPrepares(0, 3)
	b.expectQuiet()
	b.answer(decide, flotillav1.Code_OK, committedBy(0))
	b.expectSuccess()
	b.answer(b.stepToShard(3, noStep), flotillav1.Code_OK)
	b.expectSuccess()
	if len(lane.queues) != 0 {
		t.Fatalf("%d queues are left", len(lane.queues))
	}
}

func TestATransactionKeepsItsPlacesThroughAllAttempts(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	lane := new(Lane)
	b.submitIn(lane, puts(0, 1, 3))
	b.submitIn(lane, put(0))
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_OK, comparesHold)
	b.answer(b.stepToShard(1, flotillav1.Txn_PREPARE), flotillav1.Code_BUSY, keyIsLocked)
	b.stepToShard(0, flotillav1.Txn_RESOLVE)
	b.answer(b.acceptPrepares(0, 1, 3), flotillav1.Code_OK, committedBy(0, 1))
	b.expectSuccess()
	b.stepToShard(0, noStep)
}

// TestAnUnknownTransactionIsClosedBeforeTheNextCall checks that the lane closes the transaction's number for each shard
// of the home group.
func TestAnUnknownTransactionIsClosedBeforeTheNextCall(t *testing.T) {
	b := newBench(t)
	lane := new(Lane)
	c := b.submitIn(lane, puts(1, 3))
	number := b.stepToNode(2, flotillav1.Txn_DECIDE).Session
	b.submitIn(lane, put(1))
	b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
	b.expectFailure(ReasonCancelled, true /* mayHaveEffect */)
	for _, next := range []shardmap.ShardID{1, 3} {
		if next == 3 {
			b.submitIn(lane, put(3))
		}
		q := b.takeRequest(2)
		if q.Shard != 3 || q.Outcome.GetSeq() != number.Seq || q.Outcome.GetClientId() != number.ClientId {
			t.Fatalf("sent %v, want an Outcome request for %v", q, number)
		}
		b.answer(q, flotillav1.Code_OK)
		b.answer(b.stepToShard(next, noStep), flotillav1.Code_OK)
		b.expectSuccess()
	}
	if len(lane.queues) != 0 {
		t.Fatalf("%d queues are left", len(lane.queues))
	}
}

// TestALostHomeHoldsUpOnlyItsOwnShards checks that a lane's calls to other groups do not wait for a home that does not
// respond. In those groups, the transaction's locks keep the order.
func TestALostHomeHoldsUpOnlyItsOwnShards(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	lane := new(Lane)
	c := b.submitIn(lane, puts(0, 1, 3))
	b.acceptPrepares(0, 1, 3)
	b.submitIn(lane, put(0))
	b.submitIn(lane, put(3))
	b.expectQuiet()
	b.do(func() { b.r.Cancel(b.now, c, ReasonDeadline) })
	b.expectFailure(ReasonDeadline, true /* mayHaveEffect */)
	if q := b.stepToShard(3, noStep); q.Outcome == nil {
		t.Fatalf("sent %v to the home, want an Outcome request for the transaction", q)
	}
	b.answer(b.stepToShard(0, noStep), flotillav1.Code_OK)
	b.expectSuccess()
	b.submitIn(lane, get(1))
	b.answer(b.stepToShard(1, noStep), flotillav1.Code_OK)
	b.expectSuccess()
	b.expectQuiet()
}

func TestATransactionThatEndsWhileItWaitsFreesItsPlaces(t *testing.T) {
	b := wideBench(t)
	lane := new(Lane)
	b.submitIn(lane, put(0))
	first := b.stepToShard(0, noStep)
	c := b.submitIn(lane, puts(0, 3))
	b.submitIn(lane, put(3))
	b.expectQuiet()
	b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
	b.expectFailure(ReasonCancelled, false /* mayHaveEffect */)
	b.answer(b.stepToShard(3, noStep), flotillav1.Code_OK)
	b.expectSuccess()
	b.answer(first, flotillav1.Code_OK)
	b.expectSuccess()
	if len(lane.queues) != 0 {
		t.Fatalf("%d queues are left", len(lane.queues))
	}
}

func TestASerialLaneHasNoQueues(t *testing.T) {
	b := newBench(t)
	lane := Lane{Serial: true}
	b.submitIn(&lane, put(0))
	q := b.takeRequest(1)
	if len(lane.queues) != 0 {
		t.Fatal("the call is in a queue")
	}
	b.answer(q, flotillav1.Code_INVALID)
	b.expectFailure(ReasonInvalid, false /* mayHaveEffect */)
	if len(lane.queues) != 0 {
		t.Fatal("a queue remains after a call that had no effect")
	}
}

// TestASerialLaneClosesAllNumbersThatWereGivenUp covers concurrent calls of a serial lane on one shard. That can happen
// without the caller's knowledge, because the router chooses the shard in which a script runs.
func TestASerialLaneClosesAllNumbersThatWereGivenUp(t *testing.T) {
	b := newBench(t)
	lane := Lane{Serial: true}
	var calls []*Call
	var numbers []uint64
	for range 2 {
		calls = append(calls, b.submitIn(&lane, put(0)))
		numbers = append(numbers, b.takeRequest(1).GetSession().GetSeq())
	}
	for _, c := range calls {
		b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
		b.expectFailure(ReasonCancelled, true /* mayHaveEffect */)
	}
	b.expectQuiet()
	b.submitIn(&lane, get(0))
	for _, seq := range numbers {
		q := b.takeRequest(1)
		if q.GetOutcome().GetSeq() != seq {
			t.Fatalf("sent %v, want an Outcome request that closes number %d", q, seq)
		}
		b.answer(q, flotillav1.Code_OK)
	}
	b.answer(b.takeRequest(1), flotillav1.Code_OK)
	b.expectSuccess()
	if len(lane.queues) != 0 {
		t.Fatal("the lane keeps a queue")
	}
}
