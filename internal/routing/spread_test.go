package routing

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// spread marks a request as a spread request: independent operations on several shards of one group.
func spread(q *flotillav1.Request) *flotillav1.Request {
	q.Spread = true
	return q
}

// commands returns a request with one Redis write command for each shard.
func commands(shards ...shardmap.ShardID) *flotillav1.Request {
	q := new(flotillav1.Request)
	for _, s := range shards {
		run := &flotillav1.Run{Args: [][]byte{[]byte("lpop"), keyIn(s)}, Keys: []uint32{1}}
		q.Ops = append(q.Ops, &flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}})
	}
	return q
}

func TestASpreadRequestIsOneMessage(t *testing.T) {
	b := newBench(t)
	b.submit(spread(puts(3, 1, 3)))
	q := b.takeRequest(2)
	if !q.Spread || q.Shard != 3 || len(q.Ops) != 3 || q.Txn != nil || q.Session.GetSeq() != 2 {
		t.Fatalf("sent %v, want one spread request with 3 operations, numbered in shard 3", q)
	}
	b.answer(q, flotillav1.Code_OK)
	b.expectSuccess()
}

func TestARequestThatCannotBeSpreadIsNotSent(t *testing.T) {
	withCompare := spread(puts(1, 3))
	withCompare.Compares = []*flotillav1.Compare{{Key: keyIn(1)}}
	scan := spread(&flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Scan{Scan: new(flotillav1.Scan)}}}})
	for _, q := range []*flotillav1.Request{spread(puts(0, 1)), spread(commands(0, 1)), withCompare, scan} {
		b := newBench(t)
		b.submit(q)
		b.expectFailure(ReasonInvalid, false /* mayHaveEffect */)
		b.expectQuiet()
	}
}

// TestARefusedSpreadRequestHasNoEffect checks that a recorded refusal is definite. The caller sends the operations
// again, so it must know that no earlier attempt can take effect.
func TestARefusedSpreadRequestHasNoEffect(t *testing.T) {
	for _, recorded := range []bool{true, false} {
		b := newBench(t)
		b.submit(spread(puts(1, 3)))
		b.answer(b.takeRequest(2), flotillav1.Code_UNKNOWN)
		b.advanceTime()
		b.answer(b.takeRequest(2), flotillav1.Code_INVALID, func(p *flotillav1.Response) { p.Replayed = recorded })
		b.expectFailure(ReasonInvalid, !recorded)
	}
}

// TestAnUnknownRequestIsClosedInAllItsShards checks that a request with an unknown outcome cannot take effect after a
// later request on any of its keys.
func TestAnUnknownRequestIsClosedInAllItsShards(t *testing.T) {
	for _, tt := range []struct {
		request *flotillav1.Request
		// Each request uses shard 3, in which it is numbered, and otherShard.
		otherShard shardmap.ShardID
	}{
		{request: spread(puts(1, 3)), otherShard: 1},
		{request: spread(commands(1, 3)), otherShard: 1},
		{request: commands(3, 1), otherShard: 1},
		{request: commands(0, 3), otherShard: 0},
	} {
		b := newBench(t)
		lane := new(Lane)
		c := b.submitIn(lane, tt.request)
		number := b.takeRequest(2).Session
		b.submitIn(lane, put(tt.otherShard))
		b.expectQuiet()
		b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
		b.expectFailure(ReasonCancelled, true /* mayHaveEffect */)
		closeRequest := b.takeRequest(2)
		if closeRequest.Shard != 3 || closeRequest.Outcome.GetSeq() != number.Seq {
			t.Fatalf("sent %v, want an Outcome request for %v", closeRequest, number)
		}
		b.answer(closeRequest, flotillav1.Code_OK)
		b.answer(b.takeRequest(raft.NodeID(1+tt.otherShard%2)), flotillav1.Code_OK)
		b.expectSuccess()
	}
}
