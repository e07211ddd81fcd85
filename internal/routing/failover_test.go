package routing

import (
	"bytes"
	"math"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/refusals"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/raft"
)

// outage is a bench whose nodes answer probes and questions by themselves. Other requests stay in bench.sends.
type outage struct {
	*bench
	// silent lists the nodes that answer nothing, and leader is the one that the others name.
	silent []raft.NodeID
	leader raft.NodeID
	// probes and questions count what the router has sent.
	probes, questions int
}

// newOutage returns a bench on which node 1 leads.
func newOutage(t *testing.T, silent ...raft.NodeID) *outage {
	o := &outage{bench: newBench(t), silent: silent, leader: 1}
	o.checksSilence = true
	o.r.failover.checkAt = time.Time{}
	return o
}

// pass lets time pass. Like a driver, it calls Tick only when the router asks for that.
func (o *outage) pass(d time.Duration) {
	end := o.now.Add(d)
	for {
		var out Output
		o.r.Take(&out)
		if out.Wake.IsZero() || out.Wake.After(end) {
			o.now = end
			return
		}
		if out.Wake.After(o.now) {
			o.now = out.Wake
		}
		o.do(func() { o.r.Tick(o.now) })
		o.sends = slices.DeleteFunc(o.sends, o.serve)
	}
}

// serve reports whether a request is a probe or a question, and answers it if so.
func (o *outage) serve(s Send) bool {
	code := flotillav1.Code_INVALID
	switch {
	case s.Request.Group == 0:
		o.probes++
	case !wire.IsLeaderProbe(s.Request):
		return false
	case s.To.Node == o.leader:
		o.questions++
		code = flotillav1.Code_OK
	default:
		o.questions++
		code = flotillav1.Code_NOT_LEADER
	}
	if !slices.Contains(o.silent, s.To.Node) {
		o.r.Heard(o.now, s.To.Addr)
		o.answer(s.Request, code, leaderIs(o.leader))
	}
	return true
}

func TestAWriteLeavesASilentLeaderAfterTheElection(t *testing.T) {
	for _, next := range []raft.NodeID{2, 3} {
		o := newOutage(t, 1)
		c := o.submit(put(0))
		first := o.takeRequest(1)
		o.pass(600 * time.Millisecond)
		o.expectQuiet()
		o.leader = next
		o.pass(questionPauseMin + checkPauseMin)
		retry := o.takeRequest(next)
		expectSameNumber(t, first, retry)
		o.answer(retry, flotillav1.Code_BUSY)
		o.do(func() { o.r.Cancel(o.now, c, ReasonCancelled) })
		o.expectFailure(ReasonCancelled, true /* mayHaveEffect */)
	}
}

func TestACallWaitsForAConnectionOnlyWhileItsNodeLeads(t *testing.T) {
	o := newOutage(t, 1)
	o.unreachable = addrOf(1)
	c := o.submit(put(0))
	if o.pass(lostAfter); len(o.r.links) > 1 {
		t.Error("a slow first connection has caused others")
	}
	o.pass(lostAfter)
	o.expectQuiet()
	o.leader = 3
	o.pass(questionPauseMin + checkPauseMin)
	o.answer(o.takeRequest(3), flotillav1.Code_BUSY)
	o.do(func() { o.r.LinkUp(o.now, addrOf(1)) })
	o.expectQuiet()
	o.do(func() { o.r.Cancel(o.now, c, ReasonCancelled) })
	o.expectFailure(ReasonCancelled, false /* mayHaveEffect */)
}

func TestACommandThatMayPublishLeavesOnlyALostNode(t *testing.T) {
	for _, silent := range []raft.NodeID{0, 1} {
		o := newOutage(t, silent)
		script := longCommand()
		script.Ops[0].GetRun().Args = bytes.Fields([]byte("EVAL return 0"))
		o.submit(script)
		first := o.takeRequest(1)
		o.pass(lostAfter)
		o.submit(script)
		second := o.takeRequest(1)
		o.leader = 2
		o.pass(patienceMin - time.Millisecond)
		o.expectQuiet()
		if silent == 0 {
			o.pass(5 * time.Second)
			o.expectQuiet()
			continue
		}
		o.pass(checkPauseMin)
		retry := o.takeRequest(2)
		expectSameNumber(t, first, retry)
		o.r.Heard(o.now, addrOf(2))
		o.answer(retry, flotillav1.Code_OK)
		o.pass(lostAfter - patienceMin + checkPauseMin)
		expectSameNumber(t, second, o.takeRequest(2))
	}
}

func TestFollowerReadsAvoidALostNodeUntilItResponds(t *testing.T) {
	o := newOutage(t, 1)
	o.r.options.PreferNode = 1
	o.leader = 2
	read := get(0)
	read.Follower = true
	o.submit(read)
	o.takeRequest(1)
	o.pass(patienceMin + lostAfter + checkPauseMin)
	o.takeRequest(2)
	o.submit(read)
	o.takeRequest(3)
	o.r.Heard(o.now, addrOf(1))
	o.submit(read)
	o.takeRequest(1)
}

func TestQuestionsAreShared(t *testing.T) {
	for _, test := range []struct {
		silent    []raft.NodeID
		questions int
	}{{[]raft.NodeID{1}, 9}, {[]raft.NodeID{1, 2, 3}, 2}} {
		o := newOutage(t, test.silent...)
		o.r.options.FrameCalls = math.MaxInt // Each call makes its own attempt.
		for range 1000 {
			o.submit(get(0))
			o.pass(time.Millisecond)
		}
		if o.probes != 1 || o.questions != test.questions || len(o.sends) != 1000 {
			t.Errorf("nodes %v are silent: 1000 calls in a second have caused %d probes, %d questions and %d attempts; want 1, %d and 1000",
				test.silent, o.probes, o.questions, len(o.sends), test.questions)
		}
	}
}

// A slow node answers probes at once. A far one does not.
func TestASlowOrFarNodeCausesFewRequests(t *testing.T) {
	for far, questionsMax := range []int{0, 6} {
		o := newOutage(t, raft.NodeID(far))
		for range 100 {
			o.submit(put(0))
			o.pass(450 * time.Millisecond)
			o.r.Heard(o.now, addrOf(1))
			o.answer(o.takeRequest(1), flotillav1.Code_OK)
		}
		if o.probes > 3 || o.questions > questionsMax {
			t.Errorf("100 calls have caused %d probes and %d questions, want at most 3 and %d", o.probes, o.questions, questionsMax)
		}

		// A minute later, the router is as quick as before.
		o.pass(time.Minute)
		o.silent, o.leader = []raft.NodeID{1}, 2
		o.submit(put(0))
		o.takeRequest(1)
		o.pass(2 * patienceMin)
		o.takeRequest(2)
	}
}

func TestANodeThatSendsSignsOfLifeIsNotSilent(t *testing.T) {
	o := newOutage(t, 1)
	o.submit(put(0))
	o.takeRequest(1)
	o.leader = 2
	for range 10 {
		o.r.Heard(o.now, addrOf(1))
		o.r.SignOfLife(o.now, addrOf(1))
		o.pass(signOfLifePeriod)
	}
	o.expectQuiet()
}

func TestALargeWriteWaitsWhileItsNodeAnswersProbes(t *testing.T) {
	o := newOutage(t)
	o.submit(put(0)).Bytes = largeBytes
	o.takeRequest(1)
	o.pass(2 * attemptTimeoutDefault)
	o.expectQuiet()
	o.silent, o.leader = []raft.NodeID{1}, 2
	o.pass(patienceMax*3/2 + questionPauseMin)
	o.takeRequest(2)
}

func TestALargeWriteIsNotRepeatedJustBeforeItsDeadline(t *testing.T) {
	timedOut := func(p *flotillav1.Response) { p.Refusal = &flotillav1.RefusalDetail{Kind: refusals.TimedOut} }
	o := newOutage(t)
	c := o.submit(put(0))
	c.Bytes = largeBytes
	o.answer(o.takeRequest(1), flotillav1.Code_UNKNOWN, timedOut)
	o.pass(c.Deadline.Sub(o.now) - 250*time.Millisecond)
	o.answer(o.takeRequest(1), flotillav1.Code_UNKNOWN, timedOut)
	o.pass(time.Second)
	o.expectFailure(ReasonDeadline, true /* mayHaveEffect */)
	o.expectQuiet()
}
