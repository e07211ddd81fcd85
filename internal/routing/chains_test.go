package routing

import (
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
)

// chainBench has a lane whose first request to shard 0 is in flight. The calls that wait behind it can then travel
// together in one frame, as a chain.
type chainBench struct {
	*bench
	lane  Lane
	first *flotillav1.Request
}

func newChainBench(t *testing.T, level uint32) *chainBench {
	b := &chainBench{bench: emptyBench(t)}
	m := testMap(10)
	m.Level = level
	b.do(func() { b.r.MapChanged(b.now, m) })
	b.submitIn(&b.lane, put(0))
	b.first = b.takeRequest(1)
	return b
}

// queue submits requests in the lane.
func (b *chainBench) queue(requests ...*flotillav1.Request) (calls []*Call) {
	for _, q := range requests {
		calls = append(calls, b.submitIn(&b.lane, q))
	}
	return calls
}

// answerFirst answers the first request, and returns the next one.
func (b *chainBench) answerFirst() *flotillav1.Request {
	b.t.Helper()
	b.answer(b.first, flotillav1.Code_OK)
	b.expectSuccess()
	return b.takeRequest(1)
}

// cancel cancels a call, and checks whether its failure says that it may have had an effect.
func (b *chainBench) cancel(c *Call, mayHaveEffect bool) *Failure {
	b.t.Helper()
	b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
	return b.expectFailure(ReasonCancelled, mayHaveEffect)
}

// expectOneByOne checks that the calls travel by themselves and in order, and answers them.
func (b *chainBench) expectOneByOne(calls ...*Call) {
	b.t.Helper()
	for i, c := range calls {
		q := b.takeRequest(1)
		if !slices.Equal(q.Ops, c.Request.Ops) {
			b.t.Fatalf("sent %v, want call %d by itself", q, i)
		}
		b.answer(q, flotillav1.Code_OK)
		b.expectSuccess()
	}
}

// expectIdle checks that nothing is left of the lane's calls.
func (b *chainBench) expectIdle() {
	b.t.Helper()
	b.expectQuiet()
	if len(b.lane.queues) != 0 || b.r.Calls() != 0 {
		b.t.Fatalf("%d queues and %d calls are left", len(b.lane.queues), b.r.Calls())
	}
}

// followsFlags returns the HasSameCaller flag of each command in a frame. It is true if the command follows one of the
// same caller.
func followsFlags(q *flotillav1.Request) (flags []bool) {
	for _, c := range frame.Commands(q.Frame) {
		flags = append(flags, c.HasSameCaller)
	}
	return flags
}

// putOfSize returns a put with a value of the given size.
func putOfSize(bytes int) *flotillav1.Request {
	q := put(0)
	q.Ops[0].GetPut().Value = make([]byte, bytes)
	return q
}

func TestWaitingCallsOfALaneShareAFrame(t *testing.T) {
	b := newChainBench(t, protocol.Level4)
	calls := b.queue(put(0), put(0), put(0), put(0), get(0), get(0))
	b.cancel(calls[1], false /* mayHaveEffect */)
	q := b.answerFirst()
	if !slices.Equal(followsFlags(q), []bool{false, true, true}) {
		t.Fatalf("got the Follows flags %v, want false, true, true", followsFlags(q))
	}
	b.answer(q, flotillav1.Code_OK, answeredWith(10, 11, 12))
	for i, c := range []*Call{calls[0], calls[2], calls[3]} {
		if d := b.deliveries[i]; d.Call != c || d.Response.GetResults()[0].GetVersion() != uint64(10+i) {
			t.Fatalf("call %d of the chain got %+v, want its own result", i, d)
		}
	}
	b.deliveries = nil
	q = b.takeRequest(1)
	if len(commandShards(q)) != 2 || q.Session != nil {
		t.Fatalf("sent %v, want the reads", q)
	}
	b.answer(q, flotillav1.Code_OK, answeredWith(12, 12))
	b.deliveries = nil
	b.expectIdle()
}

// In a frame of several callers, only the later commands of a chain have HasSameCaller set. That also holds if the
// chain's first call is cancelled.
func TestAChainFollowsNoOtherCaller(t *testing.T) {
	b := newChainBench(t, protocol.Level4)
	calls := b.queue(put(0), put(0), put(0))
	b.r.options.FrameCalls = 1
	b.submit(put(2))
	otherFrame := b.takeRequest(1)
	b.submit(put(0))
	b.answer(b.first, flotillav1.Code_OK)
	b.expectSuccess()
	b.submit(put(0))
	b.cancel(calls[0], false /* mayHaveEffect */)
	if q := b.nextFrame(otherFrame); !slices.Equal(followsFlags(q), []bool{false, false, true, false}) {
		t.Errorf("got the Follows flags %v, want false, false, true, false", followsFlags(q))
	}
}

func TestALongChainTakesFewFrames(t *testing.T) {
	// For each size of the values, want has the number of puts in each of three frames.
	for bytes, want := range map[int][]int{0: {chainMax, chainMax, 44}, 10 << 10: {25, 25, 10}} {
		b := newChainBench(t, protocol.Level4)
		for range want[0] + want[1] + want[2] {
			b.queue(putOfSize(bytes))
		}
		b.answer(b.first, flotillav1.Code_OK)
		for _, n := range want {
			q := b.takeRequest(1)
			if len(commandShards(q)) != n {
				t.Fatalf("a frame has %d puts of %d bytes, want %d", len(commandShards(q)), bytes, n)
			}
			b.answer(q, flotillav1.Code_OK, answeredWith(slices.Repeat([]uint64{1}, n)...))
		}
		b.deliveries = nil
		b.expectIdle()
	}
}

func TestAChainEndsBeforeACallThatCannotJoinItsFrame(t *testing.T) {
	stale := get(0)
	stale.Consistency = flotillav1.Consistency_STALE
	stale.StalenessMs = 1000
	for name, q := range map[string][2]*flotillav1.Request{
		"another kind":     {put(0), get(0)},
		"a large value":    {put(0), putOfSize(frame.CommandBytesMax)},
		"a stale read":     {get(0), stale},
		"a transaction":    {put(0), puts(0, 3)},
		"a caller's frame": {put(0), preframedPuts(0, 2)},
	} {
		b := newChainBench(t, protocol.Level4)
		b.queue(q[0], q[0], q[1], q[0])
		if sent := b.answerFirst(); len(commandShards(sent)) != 2 {
			t.Errorf("with %s behind two calls, the lane sends %v, want a frame with just the two calls", name, sent)
		}
	}
}

func TestTheRefusedCallsOfAChainGoOnInOrder(t *testing.T) {
	b := newChainBench(t, protocol.Level4)
	calls := b.queue(put(0), put(0), put(0), put(0))
	q := b.answerFirst()
	calls = append(calls, b.queue(get(0))...)
	// The group carries out the first command. Version 0 stands for a refusal.
	b.answer(q, flotillav1.Code_OK, answeredWith(5, 0, 0, 0))
	b.expectSuccess()
	b.cancel(calls[2], false /* mayHaveEffect */)
	b.expectOneByOne(calls[1], calls[3], calls[4])
	b.expectIdle()
}

func TestAChainWhoseFrameIsRefusedGoesOnInOrder(t *testing.T) {
	b := newChainBench(t, protocol.Level4)
	calls := b.queue(put(0), put(0), put(0))
	b.answer(b.answerFirst(), flotillav1.Code_INVALID)
	// The first call is the invalid one.
	b.answer(b.takeRequest(1), flotillav1.Code_INVALID)
	b.expectFailure(ReasonInvalid, false /* mayHaveEffect */)
	b.expectOneByOne(calls[1:]...)
	b.expectIdle()
}

func TestACallOfAChainEndsAtItsOwnDeadline(t *testing.T) {
	b := newChainBench(t, protocol.Level4)
	shortCall := &Call{Request: put(0), Deadline: b.now.Add(time.Millisecond), Lane: &b.lane}
	b.do(func() { b.r.Submit(b.now, shortCall) })
	b.queue(put(0), get(0))
	q := b.answerFirst()
	b.advanceTime()
	b.expectFailure(ReasonDeadline, true /* mayHaveEffect */)
	// The next call waits, because the chain is still in flight.
	b.expectQuiet()
	b.answer(q, flotillav1.Code_OK, answeredWith(6, 7))
	if d := b.takeDelivery(); d.Response.GetResults()[0].GetVersion() != 7 {
		t.Fatalf("the other call got %+v, want version 7", d)
	}
}

// TestTheNumberOfAGivenUpChainIsClosedOnce checks that the lane closes the number before its next call, and only once
// for all calls of the chain.
func TestTheNumberOfAGivenUpChainIsClosedOnce(t *testing.T) {
	b := newChainBench(t, protocol.Level4)
	calls := b.queue(put(0), put(0), get(0))
	q := b.answerFirst()
	if firstFailure, secondFailure := b.cancel(calls[0], true /* mayHaveEffect */), b.cancel(calls[1], true /* mayHaveEffect */); firstFailure.Write == secondFailure.Write {
		t.Errorf("both writes have the ID %+v, want different IDs", firstFailure.Write)
	}
	closeRequest := b.takeRequest(1)
	if closeRequest.Outcome.GetSeq() != q.Session.Seq {
		t.Fatalf("sent %v, want an Outcome request that closes the chain's number", closeRequest)
	}
	b.answer(closeRequest, flotillav1.Code_OK)
	b.expectOneByOne(calls[2])
	b.expectIdle()
}

// TestAGivenUpCallIsNotSentUnderANewNumber covers a caller that has given up and asks for the outcome of its number. It
// may learn that the write was not applied, so the write must not be sent again under another number.
func TestAGivenUpCallIsNotSentUnderANewNumber(t *testing.T) {
	b := newChainBench(t, protocol.Level4)
	calls := b.queue(put(0), put(0))
	q := b.answerFirst()
	b.cancel(calls[1], true /* mayHaveEffect */)
	b.answer(q, flotillav1.Code_SESSION_EXPIRED)
	if retry := b.takeRequest(1); retry.Session.ClientId == q.Session.ClientId || !slices.Equal(commandShards(retry), []int{0, -1}) {
		t.Fatalf("sent %v in the session %v, want a new session, with the second command skipped", commandShards(retry), retry.Session)
	}
}

// TestASerialLaneSendsOperationsWithoutAFrame checks that a serial lane's operations are never framed. Its caller
// submits operations only after the group has refused them in a frame.
func TestASerialLaneSendsOperationsWithoutAFrame(t *testing.T) {
	b := &chainBench{lane: Lane{Serial: true}}
	b.bench, b.first = busyBench(t)
	b.queue(preframedPuts(0))
	b.answer(b.nextFrame(b.first), flotillav1.Code_OK, answeredWith(0))
	b.expectSuccess()
	b.expectOneByOne(b.queue(put(0))...)

	// Cancelling this write makes later calls wait in a queue.
	cancelled := b.queue(put(0))
	b.takeRequest(1)
	b.cancel(cancelled[0], true /* mayHaveEffect */)
	calls := b.queue(put(0), put(0))
	// The first request closes the number.
	b.answer(b.takeRequest(1), flotillav1.Code_OK)
	b.expectOneByOne(calls...)
	b.expectIdle()
}
