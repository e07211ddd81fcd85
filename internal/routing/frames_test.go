package routing

import (
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// busyBench returns a bench with a frame of writes in flight to group 2, and the request of that frame.
func busyBench(t *testing.T) (*bench, *flotillav1.Request) {
	b := emptyBench(t)
	m := testMap(10)
	b.r.options.FrameCalls = 1
	b.do(func() { b.r.MapChanged(b.now, m) })
	b.submit(put(0))
	return b, b.takeRequest(1)
}

// nextFrame answers the frame of a busyBench, and returns the one that has filled meanwhile.
func (b *bench) nextFrame(first *flotillav1.Request) *flotillav1.Request {
	b.t.Helper()
	b.answer(first, flotillav1.Code_OK, answeredWith(1))
	b.expectSuccess()
	return b.takeRequest(1)
}

// answeredWith fills in the response to a frame, with one version for each command. Version 0 refuses the command.
func answeredWith(versions ...uint64) func(*flotillav1.Response) {
	return func(p *flotillav1.Response) {
		for _, v := range versions {
			start := len(p.Frame)
			result := frame.Result{Version: v}
			p.Frame = frame.BeginAnswer(p.Frame)
			if v != 0 {
				p.Frame = frame.EndAnswer(result.Append(p.Frame), start)
			}
		}
	}
}

// commandShards returns the shard of each command in a frame, or -1 if the command is skipped.
func commandShards(q *flotillav1.Request) (shards []int) {
	for _, c := range frame.Commands(q.Frame) {
		shards = append(shards, int(c.Shard))
		if c.IsSkipped() {
			shards[len(shards)-1] = -1
		}
	}
	return shards
}

// preframedPuts returns a preframed request with one put in each shard.
func preframedPuts(shards ...shardmap.ShardID) *flotillav1.Request {
	q := new(flotillav1.Request)
	for _, s := range shards {
		q.Frame = wire.AppendCommand(q.Frame, frame.Head{Kind: frame.Writes, Shard: uint32(s), HasSameCaller: true},
			put(s).Ops...)
	}
	return q
}

func TestCallsShareTheNextFrame(t *testing.T) {
	b, first := busyBench(t)
	b.submit(put(2))
	b.submit(preframedPuts(0, 2))
	b.submit(put(0))
	b.expectQuiet()
	q := b.nextFrame(first)
	if !slices.Equal(commandShards(q), []int{2, 0, 2, 0}) || q.Shard != 2 || q.Session.GetSeq() == 0 {
		t.Fatalf("sent %v, want a numbered frame for shards 2, 0, 2 and 0", q)
	}
	b.answer(q, flotillav1.Code_OK, answeredWith(5, 6, 0, 7))
	var want flotillav1.Response
	answeredWith(6, 0)(&want)
	if e := b.deliveries; len(e) != 3 || e[0].Response.Results[0].Version != 5 || e[2].Response.Results[0].Version != 7 ||
		string(e[1].Response.Frame) != string(want.Frame) {
		t.Errorf("the calls end with %v, want each to get its own part of the response", e)
	}
}

func TestFewCallsNeedNoFrame(t *testing.T) {
	b := newBench(t)
	for range 3 {
		for range frameCallsDefault - 1 {
			b.submit(put(0))
		}
		sends := b.sends
		b.sends = nil
		for _, s := range sends {
			b.answer(s.Request, flotillav1.Code_OK)
			if len(s.Request.Ops) != 1 {
				t.Fatalf("sent %v, want one operation without a frame", s.Request)
			}
			b.expectSuccess()
		}
	}
}

func TestAFrameWaitsOnlyBriefly(t *testing.T) {
	b, _ := busyBench(t)
	began := b.now
	b.submit(put(2))
	b.advanceTime()
	b.takeRequest(1)
	if b.now.Sub(began) != frameWaitMax {
		t.Errorf("the frame has waited for %v, want %v", b.now.Sub(began), frameWaitMax)
	}
}

func TestFramesOfSeveralGroupsLeaveTogether(t *testing.T) {
	b, first := busyBench(t)
	// Shard 1 belongs to another group.
	b.submit(put(1))
	b.submit(put(2))
	b.expectQuiet()
	b.answer(first, flotillav1.Code_OK, answeredWith(1))
	b.expectSuccess()
	if len(b.sends) != 2 {
		t.Errorf("sent %v, want the frames of both groups together", b.sends)
	}

	// This time the first group never responds.
	b, _ = busyBench(t)
	began := b.now
	b.submit(put(1))
	b.advanceTime()
	b.takeRequest(2)
	if b.now.Sub(began) != roundWaitMax {
		t.Errorf("the other group has waited for %v, want %v", b.now.Sub(began), roundWaitMax)
	}
}

func TestARefusedCommandTravelsByItself(t *testing.T) {
	b, first := busyBench(t)
	b.submit(put(0))
	b.submit(put(2))
	q := b.nextFrame(first)
	b.answer(q, flotillav1.Code_OK, answeredWith(0, 3))
	b.expectSuccess()
	singleRequest := b.takeRequest(1)
	if len(singleRequest.Ops) != 1 || singleRequest.Shard != 0 || singleRequest.Session.Seq <= q.Session.Seq {
		t.Fatalf("sent %v, want the refused put by itself, with a new number", singleRequest)
	}
	b.answer(singleRequest, flotillav1.Code_OK)
	b.expectSuccess()
}

// TestAFrameFollowsItsShardOnlyInDoubt checks that a frame follows a moved shard only if an attempt may have had an
// effect. Only the shard's new owner can tell whether it had.
func TestAFrameFollowsItsShardOnlyInDoubt(t *testing.T) {
	for _, inDoubt := range []bool{false, true} {
		b, first := busyBench(t)
		b.submit(put(0))
		b.submit(put(2))
		q := b.nextFrame(first)
		if inDoubt {
			b.answer(q, flotillav1.Code_UNKNOWN)
			b.advanceTime()
			q = b.takeRequest(1)
		}
		b.answer(q, flotillav1.Code_MOVED, ownerIs(3))
		if inDoubt {
			expectSameNumber(t, q, b.takeRequest(2))
		} else if s := b.sends; len(s) != 2 || s[0].Request.Group != 2 || s[1].Request.Group != 3 ||
			len(s[1].Request.Ops) != 1 {
			t.Errorf("sent %v, want each call by itself, to the owner of its shard", s)
		}
	}
}

// TestACallThatHasEndedKeepsItsPlaceInTheFrame checks that commands keep their indexes. A call that failed with "no
// effect" must have none, and a call with an unknown outcome must be able to query it.
func TestACallThatHasEndedKeepsItsPlaceInTheFrame(t *testing.T) {
	b, first := busyBench(t)
	unsentCall, droppedCall, inDoubtCall := b.submit(put(0)), b.submit(put(0)), b.submit(put(2))
	b.submit(put(0))
	cancel := func(c *Call, mayHaveEffect bool) *Failure {
		b.do(func() { b.r.Cancel(b.now, c, ReasonCancelled) })
		return b.expectFailure(ReasonCancelled, mayHaveEffect)
	}
	cancel(unsentCall, false /* mayHaveEffect */)
	q := b.nextFrame(first)
	w := cancel(inDoubtCall, true /* mayHaveEffect */).Write
	b.answer(q, flotillav1.Code_BUSY)
	cancel(droppedCall, false /* mayHaveEffect */)
	// Forget must keep the number, because the last call still needs it.
	b.r.Forget(w)
	b.advanceTime()
	retry := b.takeRequest(1)
	expectSameNumber(t, q, retry)
	if !slices.Equal(commandShards(retry), []int{-1, -1, 0}) || commandShards(q)[0] != 0 {
		t.Fatalf("the write has the ID %+v, and the retried frame has the shards %v; want the first two commands skipped", w, commandShards(retry))
	}
	b.answer(retry, flotillav1.Code_OK, answeredWith(0, 4, 5))
	b.expectSuccess()
	b.submit(put(0))
	if lowest := b.takeRequest(1).Session.Lowest; lowest > q.Session.Seq {
		t.Errorf("the shard may forget the answers below %d, but a caller may ask for %d", lowest, q.Session.Seq)
	}
	question := &flotillav1.Outcome{ClientId: w.Client, BirthMs: w.BirthMS, Seq: w.Seq}
	b.submit(&flotillav1.Request{Shard: uint64(w.Shard), Outcome: question})
	if outcomeRequest := b.takeRequest(1); outcomeRequest.Shard != q.Shard || outcomeRequest.Outcome.Seq != q.Session.Seq || outcomeRequest.Outcome.Command != 2 {
		t.Errorf("the Outcome request for the second command of number %d is %v", q.Session.Seq, outcomeRequest)
	}
}

// TestALaneClosesTheNumberOfAFrame checks that a lane closes a frame's number after its own call in that frame has
// timed out. The other calls in the frame then learn that they have had no effect, and are sent again.
func TestALaneClosesTheNumberOfAFrame(t *testing.T) {
	b, first := busyBench(t)
	lane := &Lane{Serial: true}
	b.submit(put(0))
	expiringCall := &Call{Request: preframedPuts(2), Deadline: b.now.Add(time.Second), Lane: lane}
	b.do(func() { b.r.Submit(b.now, expiringCall) })
	q := b.nextFrame(first)
	b.advanceTime()
	b.expectFailure(ReasonDeadline, true /* mayHaveEffect */)
	b.submitIn(lane, preframedPuts(2))
	closeRequest := b.takeRequest(1)
	if closeRequest.Outcome.GetSeq() != q.Session.Seq || closeRequest.Shard != q.Shard {
		t.Fatalf("sent %v, want an Outcome request that closes the frame's number", closeRequest)
	}
	b.answer(q, flotillav1.Code_UNKNOWN)
	b.answer(closeRequest, flotillav1.Code_OK)
	// The backoff after the failure ends before the lane's next frame is due.
	b.advanceTime()
	retry := b.takeRequest(1)
	expectSameNumber(t, q, retry)
	if retry.Session.Lowest > retry.Session.Seq {
		t.Fatalf("the frame has lost its number: %v", retry.Session)
	}
	b.answer(retry, flotillav1.Code_INVALID, func(p *flotillav1.Response) { p.Replayed = true })
	if s := b.sends; len(s) != 2 || len(s[0].Request.Frame) == 0 || len(s[1].Request.Ops) != 1 {
		t.Errorf("sent %v, want the lane's next frame and the other call by itself", s)
	}
}

func TestClosingSendsNoFrame(t *testing.T) {
	b, _ := busyBench(t)
	waitingCall := b.submit(put(2))
	b.do(func() { b.r.CancelAll(b.now, ReasonClosed) })
	for _, d := range b.deliveries {
		if d.Failure.Possible == (d.Call == waitingCall) {
			t.Errorf("a call ends with %+v, want an unknown outcome only for the call that was sent", d.Failure)
		}
	}
	if len(b.sends) > 0 || len(b.deliveries) != 2 {
		t.Errorf("%d requests were sent, and %d calls have ended; want 0 and 2", len(b.sends), len(b.deliveries))
	}
}

// TestOnlyACallThatAFrameHasAnsweredIsReusable checks Call.Reusable. A connection or a lane may still refer to any call
// that did not get its results from a frame.
func TestOnlyACallThatAFrameHasAnsweredIsReusable(t *testing.T) {
	b, first := busyBench(t)
	submit := func(lane *Lane) *Call {
		c := &Call{Request: put(0), Lane: lane, Deadline: b.now.Add(time.Minute), Memory: &flotillav1.Response{Id: 1}}
		b.do(func() { b.r.Submit(b.now, c) })
		return c
	}
	answeredCall, refusedCall, cancelledCall, queuedCall := submit(nil), submit(nil), submit(nil), submit(new(Lane))
	q := b.nextFrame(first)
	b.do(func() { b.r.Cancel(b.now, cancelledCall, ReasonCancelled) })
	b.answer(q, flotillav1.Code_OK, answeredWith(5, 0, 6, 7))
	b.answer(b.takeRequest(1), flotillav1.Code_OK)
	for i, c := range []*Call{answeredCall, refusedCall, cancelledCall, queuedCall} {
		if c.state != stateDone || c.Reusable() != (c == answeredCall) {
			t.Errorf("call %d has state %d, and is reusable: %t", i, c.state, c.Reusable())
		}
	}
	if p := answeredCall.Memory; p.Id != 0 || len(p.Results) != 1 || p.Results[0].Version != 5 {
		t.Errorf("Call.Memory holds %v, want only the result with version 5", p)
	}
}

func TestASharedFrameOfProgramsNamesItsOwners(t *testing.T) {
	incr := &flotillav1.Op{Op: &flotillav1.Op_Run{Run: &flotillav1.Run{Args: [][]byte{[]byte("incr"), []byte("k")}, Keys: []uint32{1}}}}
	programs := func(owner uint64, count int) *flotillav1.Request {
		q := &flotillav1.Request{Owner: owner}
		for range count {
			q.Frame = wire.AppendCommand(q.Frame, frame.Head{Kind: frame.Writes | frame.Programs, HasSameCaller: true}, incr)
		}
		return q
	}
	for owners, want := range map[[2]uint64][]uint64{{7, 8}: {7, 7, 8}, {0, 8}: {0, 0, 8}, {7, 7}: nil, {0, 0}: nil} {
		b, _ := busyBench(t)
		b.submit(programs(1, 1))
		first := b.takeRequest(1)
		b.submit(programs(owners[0], 2))
		b.submit(programs(owners[1], 1))
		if got := b.nextFrame(first).CommandOwners; !slices.Equal(got, want) {
			t.Errorf("callers %v: got the owners %v, want %v", owners, got, want)
		}
	}
}

// TestARefusedCallKeepsItsPlaceInItsLane checks that the next call of a lane waits while a call that was refused in a
// frame is sent again.
func TestARefusedCallKeepsItsPlaceInItsLane(t *testing.T) {
	b, first := busyBench(t)
	lane := new(Lane)
	refused := b.submitIn(lane, put(0))
	b.submitIn(lane, put(0))
	b.answer(b.nextFrame(first), flotillav1.Code_OK, answeredWith(0))
	if q := b.takeRequest(1); !slices.Equal(q.Ops, refused.Request.Ops) {
		t.Fatalf("sent %v, want the refused call by itself", q)
	}
	b.expectQuiet()
}

// TestASerialLaneSendsOperationsWithoutAFrame checks that a serial lane's operations are never framed. Its caller
// submits operations only after the group has refused them in a frame.
func TestASerialLaneSendsOperationsWithoutAFrame(t *testing.T) {
	b, _ := busyBench(t)
	c := b.submitIn(&Lane{Serial: true}, put(0))
	if q := b.takeRequest(1); !slices.Equal(q.Ops, c.Request.Ops) {
		t.Fatalf("sent %v, want the call by itself", q)
	}
}

// TestAGivenUpCallIsNotSentUnderANewNumber covers a caller that has given up and asks for the outcome of its number. It
// may learn that the write was not applied, so the write must not be sent again under another number.
func TestAGivenUpCallIsNotSentUnderANewNumber(t *testing.T) {
	b, first := busyBench(t)
	b.submit(put(0))
	givenUp := b.submit(put(0))
	q := b.nextFrame(first)
	b.do(func() { b.r.Cancel(b.now, givenUp, ReasonCancelled) })
	b.expectFailure(ReasonCancelled, true /* mayHaveEffect */)
	b.answer(q, flotillav1.Code_SESSION_EXPIRED)
	if retry := b.takeRequest(1); retry.Session.ClientId == q.Session.ClientId || !slices.Equal(commandShards(retry), []int{0, -1}) {
		t.Fatalf("sent %v in the session %v, want a new session, with the second command skipped", commandShards(retry), retry.Session)
	}
}
