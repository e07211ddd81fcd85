package routing

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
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
	b := spreadBench(t)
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
		b := spreadBench(t)
		b.submit(q)
		b.expectFailure(ReasonInvalid, false /* mayHaveEffect */)
		b.expectQuiet()
	}
	// Nodes of release 0.2.0 do not know Request.Spread.
	b := txnBench(t)
	b.submit(spread(puts(1, 3)))
	b.expectFailure(ReasonInvalid, false /* mayHaveEffect */)
}

// TestARefusedSpreadRequestHasNoEffect checks that a recorded refusal is definite. The caller sends the operations
// again, so it must know that no earlier attempt can take effect.
func TestARefusedSpreadRequestHasNoEffect(t *testing.T) {
	for _, recorded := range []bool{true, false} {
		b := spreadBench(t)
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
		b := spreadBench(t)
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

// resultsUpTo answers n operations with the versions 1 to n.
func resultsUpTo(n int) func(*flotillav1.Response) {
	return func(p *flotillav1.Response) {
		p.Results = nil
		for i := range n {
			p.Results = append(p.Results, &flotillav1.Result{Version: uint64(i + 1)})
		}
	}
}

// valueSizes returns the sizes of the values that a request puts.
func valueSizes(q *flotillav1.Request) (sizes []int) {
	for _, op := range q.Ops {
		sizes = append(sizes, len(op.GetPut().GetValue()))
	}
	return sizes
}

func (b *bench) raiseLevel() {
	m := testMap(11)
	m.Level = protocol.Level4
	b.do(func() { b.r.MapChanged(b.now, m) })
}

func TestADeepLaneTakesFewRequestsBelowLevel4(t *testing.T) {
	const calls = 1024
	for _, level := range []uint32{protocol.Level1, protocol.Level2, protocol.Level3} {
		for _, tt := range []struct {
			call     *flotillav1.Request
			requests int
		}{
			{call: put(0), requests: 8},
			{call: puts(0, 0), requests: 16},
			{call: get(0), requests: 64},
		} {
			b := newChainBench(t, level)
			opsPerCall := len(tt.call.Ops)
			waitingCalls := b.queue(slices.Repeat([]*flotillav1.Request{tt.call}, calls)...)
			b.answer(b.first, flotillav1.Code_OK)
			b.expectSuccess()
			for range tt.requests {
				q := b.takeRequest(1)
				if len(q.Ops) != calls*opsPerCall/tt.requests || q.Spread || len(q.Frame) > 0 {
					t.Fatalf("at level %d, a request has %d operations like %v", level, len(q.Ops), tt.call)
				}
				b.answer(q, flotillav1.Code_OK, resultsUpTo(len(q.Ops)))
				for i, d := range b.deliveries {
					results := d.Response.GetResults()
					if d.Call != waitingCalls[i] || len(results) != opsPerCall || results[0].Version != uint64(i*opsPerCall+1) {
						t.Fatalf("call %d of a request got %+v, want its own results", i, d)
					}
				}
				waitingCalls = waitingCalls[len(b.deliveries):]
				b.deliveries = nil
			}
			b.expectIdle()
		}
	}
}

func TestOperationsExcludedFromAnUnframedChain(t *testing.T) {
	key := keyIn(0)
	redisCommand := commands(0)
	redisCommand.Ops[0].GetRun().Quick = true
	for _, op := range []*flotillav1.Op{
		{Op: &flotillav1.Op_Put{Put: &flotillav1.Put{Key: key, Condition: 1}}},
		{Op: &flotillav1.Op_Delete{Delete: &flotillav1.Delete{Key: key, Version: 7}}},
		{Op: &flotillav1.Op_Expire{Expire: &flotillav1.Expire{Key: key, TtlMs: 1, IfLater: true}}},
		redisCommand.Ops[0],
	} {
		b := newChainBench(t, protocol.Level3)
		q := &flotillav1.Request{Ops: []*flotillav1.Op{op}}
		calls := b.queue(put(0), q, q, put(0))
		b.answer(b.first, flotillav1.Code_OK)
		b.expectSuccess()
		b.expectOneByOne(calls...)
		b.expectIdle()
	}
}

func TestARefusedUnframedChainGoesOnInOrder(t *testing.T) {
	b := newChainBench(t, protocol.Level3)
	calls := b.queue(put(0), put(0), put(0))
	b.answer(b.answerFirst(), flotillav1.Code_INVALID)
	b.expectOneByOne(calls...)
	b.expectIdle()
}

// TestAnUnframedChainInDoubtStaysTheSame covers a chain that is sent as an ordinary request (below level 4) and may
// have had an effect. Its retry must be identical, even if one of its calls ends and the level rises. The number stays
// held for the other call. An Outcome request for the call that has ended refers to the whole request.
func TestAnUnframedChainInDoubtStaysTheSame(t *testing.T) {
	b := newChainBench(t, protocol.Level3)
	calls := b.queue(putOfSize(1), putOfSize(2))
	q := b.answerFirst()
	b.answer(q, flotillav1.Code_UNKNOWN)
	w := b.cancel(calls[0], true /* mayHaveEffect */).Write
	b.r.Forget(w)
	b.raiseLevel()
	b.advanceTime()
	retry := b.takeRequest(1)
	expectSameNumber(t, q, retry)
	if !slices.Equal(valueSizes(retry), []int{1, 2}) || retry.Session.Lowest > q.Session.Seq {
		t.Fatalf("sent %v after %v, want the same operations, and the number still held", retry, q)
	}
	b.answer(retry, flotillav1.Code_OK, resultsUpTo(2))
	if d := b.takeDelivery(); d.Response.GetResults()[0].GetVersion() != 2 {
		t.Fatalf("the other call got %+v, want version 2", d)
	}
	question := &flotillav1.Outcome{ClientId: w.Client, BirthMs: w.BirthMS, Seq: w.Seq}
	b.submit(&flotillav1.Request{Shard: uint64(w.Shard), Outcome: question})
	if outcomeRequest := b.takeRequest(1).Outcome; outcomeRequest.Seq != q.Session.Seq || outcomeRequest.Command != 0 {
		t.Errorf("the Outcome request for number %d is %v", q.Session.Seq, outcomeRequest)
	}
}

func TestAnUnframedChainWithoutEffectLosesItsEndedCalls(t *testing.T) {
	for _, code := range []flotillav1.Code{flotillav1.Code_BUSY, flotillav1.Code_SESSION_EXPIRED} {
		b := newChainBench(t, protocol.Level3)
		calls := b.queue(putOfSize(1), putOfSize(2), putOfSize(3))
		q := b.answerFirst()
		b.cancel(calls[0], true /* mayHaveEffect */)
		b.answer(q, code)
		if code == flotillav1.Code_BUSY {
			b.advanceTime()
		}
		retry := b.takeRequest(1)
		renumbered := retry.Session.ClientId != q.Session.ClientId || retry.Session.Seq != q.Session.Seq
		if !renumbered || !slices.Equal(valueSizes(retry), []int{2, 3}) {
			t.Fatalf("sent %v after %v, want the two remaining calls under a new number", retry, q)
		}
		b.answer(retry, flotillav1.Code_OK, resultsUpTo(2))
		if e := b.deliveries; len(e) != 2 || e[1].Response.GetResults()[0].GetVersion() != 2 {
			t.Fatalf("the calls end with %v, want two, of which the second has version 2", e)
		}
	}
}

func TestAFrameTravelsAsASpreadRequestAtLevel3(t *testing.T) {
	b := spreadBench(t)
	preframed := preframedPuts(3, 1)
	preframed.Frame = wire.AppendCommand(preframed.Frame, frame.Head{Kind: frame.Writes, Shard: 1}, puts(1, 1).Ops...)
	preframed.GraceMs = 1000
	b.submit(preframed)
	q := b.takeRequest(2)
	// A caller may reuse its frame when the call has ended.
	clear(preframed.Frame)
	want := spread(puts(3, 1, 1, 1))
	if got := (&flotillav1.Request{Ops: q.Ops, Spread: q.Spread, Frame: q.Frame}); !proto.Equal(got, want) ||
		q.Shard != 3 || q.GraceMs != 1000 {
		t.Fatalf("sent %v, want the frame's operations as a spread request to shard 3", q)
	}
	fullResult := &flotillav1.Result{Status: 2, Value: []byte("v"), Version: 3, Existed: true, Number: -4, ExpireAtMs: 5, Type: 6}
	results := []*flotillav1.Result{fullResult, {}, {Version: 1}, {Version: 2}}
	b.answer(q, flotillav1.Code_OK, func(p *flotillav1.Response) { p.Results = results })
	answers := b.takeDelivery().Response.GetFrame()
	for _, want := range [][]*flotillav1.Result{results[:1], results[1:2], results[2:]} {
		var answer []byte
		answer, answers, _ = frame.CutAnswer(answers)
		got, _ := wire.AppendResults(nil, answer)
		if !slices.EqualFunc(got, want, func(a, b *flotillav1.Result) bool { return proto.Equal(a, b) }) {
			t.Errorf("a command has the results %v, want %v", got, want)
		}
	}
}

func TestAFrameThatCannotBeUnframedIsNotSent(t *testing.T) {
	skipped := preframedPuts(1)
	malformed := frame.End(append(frame.Begin(nil, frame.Head{}), 0xff), 0)
	for _, c := range frame.Commands(skipped.Frame) {
		c.Skip()
	}
	for _, q := range []*flotillav1.Request{preframedPuts(0, 1), skipped, {Frame: malformed}} {
		b := spreadBench(t)
		b.submit(q)
		b.expectFailure(ReasonInvalid, false /* mayHaveEffect */)
		b.expectQuiet()
	}
	b := txnBench(t)
	b.submit(preframedPuts(1, 3))
	b.expectFailure(ReasonInvalid, false /* mayHaveEffect */)
}

// TestAnUnframedChainLosesCallsThatEndWhileItConnects redirects a chain to a node without a connection, and cancels one
// of its calls before the connection is made.
func TestAnUnframedChainLosesCallsThatEndWhileItConnects(t *testing.T) {
	b := newChainBench(t, protocol.Level3)
	calls := b.queue(putOfSize(1), putOfSize(2), putOfSize(3))
	q := b.answerFirst()
	redirect := &flotillav1.Response{Id: q.Id, Code: flotillav1.Code_NOT_LEADER}
	leaderIs(2)(redirect)
	b.r.Response(b.now, redirect)
	b.cancel(calls[0], false /* mayHaveEffect */)
	if got, want := valueSizes(b.takeRequest(2)), []int{2, 3}; !slices.Equal(got, want) {
		t.Errorf("sent values of the sizes %v, want %v", got, want)
	}
}

// TestTheLevelCountsWhenAFrameStarts checks that a preframed call stays a frame if the level rises while it waits in its
// lane.
func TestTheLevelCountsWhenAFrameStarts(t *testing.T) {
	b := newChainBench(t, protocol.Level3)
	b.queue(preframedPuts(0, 2))
	b.raiseLevel()
	if q := b.answerFirst(); !slices.Equal(commandShards(q), []int{0, 2}) {
		t.Errorf("sent %v, want a frame for shards 0 and 2", q)
	}
}
