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
	first := b.sent(1)
	b.answer(first, flotillav1.Code_NOT_LEADER, leaderIs(2))
	again := b.sent(2)
	b.answer(again, flotillav1.Code_OK)
	b.expectSuccess()
	if q := b.sent(2); q.GetSession() != nil {
		t.Fatalf("expected the read, sent %v", q)
	}
}

func TestALaneDoesNotHoldBackOtherShards(t *testing.T) {
	b := newBench(t)
	var lane Lane
	b.submitIn(&lane, put(0))
	b.submitIn(&lane, put(1))
	if len(b.sends) != 2 {
		t.Fatalf("%d requests sent", len(b.sends))
	}
}

func TestTheNumberOfAGivenUpWriteIsClosedBeforeTheLaneGoesOn(t *testing.T) {
	b := newBench(t)
	var lane Lane
	c := b.submitIn(&lane, put(0))
	b.submitIn(&lane, put(0))
	first := b.sent(1)
	b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
	b.expectFailure(ReasonCancelled, true)
	q := b.sent(1)
	if q.GetOutcome().GetSeq() != first.GetSession().GetSeq() || q.GetOutcome().GetClientId() != first.GetSession().GetClientId() {
		t.Fatalf("sent %v: the abandoned write could take effect after it", q)
	}
	b.answer(q, flotillav1.Code_BUSY)
	b.advanceTime()
	b.answer(b.sent(1), flotillav1.Code_OK)
	if next := b.sent(1); next.GetSession().GetSeq() != 4 || next.GetSession().GetLowest() != 4 {
		t.Fatalf("sent %v", next)
	}
}

func TestAGivenUpWriteIsClosedWhenAnotherCallFollows(t *testing.T) {
	b := newBench(t)
	var lane Lane
	c := b.submitIn(&lane, put(0))
	b.sent(1)
	b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
	b.expectFailure(ReasonCancelled, true)
	b.expectQuiet()
	b.submitIn(&lane, get(0))
	q := b.sent(1)
	if q.GetOutcome() == nil {
		t.Fatalf("sent %v", q)
	}
	b.answer(q, flotillav1.Code_OK)
	b.answer(b.sent(1), flotillav1.Code_OK)
	b.expectSuccess()
	if len(lane.queues) != 0 {
		t.Fatal("the lane keeps a queue")
	}
}

// ordinary is the step of a request that is not part of a transaction.
const ordinary = flotillav1.Txn_STEP_UNSPECIFIED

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
	low, high, other := b.stepToShard(0, ordinary), b.stepToShard(3, ordinary), b.stepToShard(1, ordinary)
	b.expectQuiet()
	b.answer(other, flotillav1.Code_OK)
	b.expectSuccess()
	b.answer(low, flotillav1.Code_OK)
	b.expectSuccess()
	b.expectQuiet()
	b.answer(high, flotillav1.Code_OK)
	b.expectSuccess()
	decide := b.acceptPrepares(0, 3)
	b.expectQuiet()
	b.answer(decide, flotillav1.Code_OK, decided(0))
	b.expectSuccess()
	b.answer(b.stepToShard(3, ordinary), flotillav1.Code_OK)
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
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_OK, compared)
	b.answer(b.stepToShard(1, flotillav1.Txn_PREPARE), flotillav1.Code_BUSY, locked)
	b.stepToShard(0, flotillav1.Txn_RESOLVE)
	b.answer(b.acceptPrepares(0, 1, 3), flotillav1.Code_OK, decided(0, 1))
	b.expectSuccess()
	b.stepToShard(0, ordinary)
}

// TestAnUnknownTransactionIsClosedBeforeTheNextCall checks that the lane closes the transaction's number for each shard
// of the home group.
func TestAnUnknownTransactionIsClosedBeforeTheNextCall(t *testing.T) {
	b := txnBench(t)
	lane := new(Lane)
	c := b.submitIn(lane, puts(1, 3))
	number := b.stepToNode(2, flotillav1.Txn_DECIDE).Session
	b.submitIn(lane, put(1))
	b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
	b.expectFailure(ReasonCancelled, true)
	for _, next := range []shardmap.ShardID{1, 3} {
		if next == 3 {
			b.submitIn(lane, put(3))
		}
		q := b.sent(2)
		if q.Shard != 3 || q.Outcome.GetSeq() != number.Seq || q.Outcome.GetClientId() != number.ClientId {
			t.Fatalf("sent %v, want an Outcome request for %v", q, number)
		}
		b.answer(q, flotillav1.Code_OK)
		b.answer(b.stepToShard(next, ordinary), flotillav1.Code_OK)
		b.expectSuccess()
	}
	if len(lane.queues) != 0 {
		t.Fatalf("%d queues are left", len(lane.queues))
	}
}

// TestALostHomeHoldsUpOnlyItsOwnShards checks that shards of other groups do not wait for the home. There, the
// transaction's locks keep the order.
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
	b.expectFailure(ReasonDeadline, true)
	if q := b.stepToShard(3, ordinary); q.Outcome == nil {
		t.Fatalf("sent %v to the home, want an Outcome request for the transaction", q)
	}
	b.answer(b.stepToShard(0, ordinary), flotillav1.Code_OK)
	b.expectSuccess()
	b.submitIn(lane, get(1))
	b.answer(b.stepToShard(1, ordinary), flotillav1.Code_OK)
	b.expectSuccess()
	b.expectQuiet()
}

func TestATransactionThatEndsWhileItWaitsFreesItsPlaces(t *testing.T) {
	b := wideBench(t)
	lane := new(Lane)
	b.submitIn(lane, put(0))
	first := b.stepToShard(0, ordinary)
	c := b.submitIn(lane, puts(0, 3))
	b.submitIn(lane, put(3))
	b.expectQuiet()
	b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
	b.expectFailure(ReasonCancelled, false)
	b.answer(b.stepToShard(3, ordinary), flotillav1.Code_OK)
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
	q := b.sent(1)
	if len(lane.queues) != 0 {
		t.Fatal("the call is in a queue")
	}
	b.answer(q, flotillav1.Code_INVALID)
	b.expectFailure(ReasonInvalid, false)
	if len(lane.queues) != 0 {
		t.Fatal("a call without an effect has left a queue")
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
		numbers = append(numbers, b.sent(1).GetSession().GetSeq())
	}
	for _, c := range calls {
		b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
		b.expectFailure(ReasonCancelled, true)
	}
	b.expectQuiet()
	b.submitIn(&lane, get(0))
	for _, seq := range numbers {
		q := b.sent(1)
		if q.GetOutcome().GetSeq() != seq {
			t.Fatalf("sent %v: write %d could take effect after it", q, seq)
		}
		b.answer(q, flotillav1.Code_OK)
	}
	b.answer(b.sent(1), flotillav1.Code_OK)
	b.expectSuccess()
	if len(lane.queues) != 0 {
		t.Fatal("the lane keeps a queue")
	}
}
