package routing

import (
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func spreadBench(t *testing.T) *bench {
	b := emptyBench(t)
	m := testMap(10)
	m.Level = protocol.Level3
	b.do(func() { b.r.MapChanged(b.now, m) })
	return b
}

func spread(q *flotillav1.Request) *flotillav1.Request {
	q.Spread = true
	return q
}

// commands are Redis commands that write one key in each shard.
func commands(shards ...shardmap.ShardID) *flotillav1.Request {
	q := new(flotillav1.Request)
	for _, s := range shards {
		run := &flotillav1.Run{Args: [][]byte{[]byte("lpop"), keyIn(s)}, Keys: []uint32{1}}
		q.Ops = append(q.Ops, &flotillav1.Op{Op: &flotillav1.Op_Run{Run: run}})
	}
	return q
}

func TestASpreadRequestIsOneMessage(t *testing.T) {
	b := spreadBench(t)
	b.submit(spread(puts(3, 1, 3)))
	q := b.sent(2)
	if !q.Spread || q.Shard != 3 || len(q.Ops) != 3 || q.Txn != nil || q.Session.GetSeq() != 2 {
		t.Fatalf("sent %v", q)
	}
	b.answer(q, flotillav1.Code_OK)
	b.succeeds()
}

func TestWhatCannotBeSpreadIsNotSent(t *testing.T) {
	compared := spread(puts(1, 3))
	compared.Compares = []*flotillav1.Compare{{Key: keyIn(1)}}
	scan := spread(&flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Scan{Scan: new(flotillav1.Scan)}}}})
	for _, q := range []*flotillav1.Request{spread(puts(0, 1)), spread(commands(0, 1)), compared, scan} {
		b := spreadBench(t)
		b.submit(q)
		b.fails(ReasonInvalid, false)
		b.quiet()
	}
	b := txnBench(t) // nodes of release 0.2.0 do not know the field
	b.submit(spread(puts(1, 3)))
	b.fails(ReasonInvalid, false)
}

// TestARefusedSpreadRequestHasNoEffect: the caller sends the operations again, so it must know that no attempt counts.
func TestARefusedSpreadRequestHasNoEffect(t *testing.T) {
	for _, recorded := range []bool{true, false} {
		b := spreadBench(t)
		b.submit(spread(puts(1, 3)))
		b.answer(b.sent(2), flotillav1.Code_UNKNOWN)
		b.pass()
		b.answer(b.sent(2), flotillav1.Code_INVALID, func(p *flotillav1.Response) { p.Replayed = recorded })
		b.fails(ReasonInvalid, !recorded)
	}
}

// TestAnUnknownRequestIsClosedInAllItsShards: it must not take effect after a later one on any of its keys.
func TestAnUnknownRequestIsClosedInAllItsShards(t *testing.T) {
	for _, tt := range []struct {
		request *flotillav1.Request
		other   shardmap.ShardID // its shard besides 3
	}{{spread(puts(1, 3)), 1}, {spread(commands(1, 3)), 1}, {commands(3, 1), 1}, {commands(0, 3), 0}} {
		b := spreadBench(t)
		lane := new(Lane)
		c := b.submitIn(lane, tt.request)
		number := b.sent(2).Session
		b.submitIn(lane, put(tt.other))
		b.quiet()
		b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
		b.fails(ReasonCancelled, true)
		closing := b.sent(2)
		if closing.Shard != 3 || closing.Outcome.GetSeq() != number.Seq {
			t.Fatalf("sent %v, want a question about %v", closing, number)
		}
		b.answer(closing, flotillav1.Code_OK)
		b.answer(b.sent(raft.NodeID(1+tt.other%2)), flotillav1.Code_OK)
		b.succeeds()
	}
}
