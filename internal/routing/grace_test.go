package routing

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
)

// longCommand returns a command that gets an extra minute while a node works on it.
func longCommand() *flotillav1.Request {
	q := command(false /* isReadOnly */, 0)
	q.GraceMs = 60_000
	return q
}

// keepWorking advances the time by d. Meanwhile it answers the probes, like a node that is still working on a call.
func (b *bench) keepWorking(node raft.NodeID, d time.Duration) {
	b.t.Helper()
	for until := b.now.Add(d); b.now.Before(until); {
		b.advanceTime()
		probe := b.takeRequest(node)
		if len(probe.Ops) > 0 {
			b.t.Fatal("the command was sent again")
		}
		b.do(func() { b.r.Heard(b.now, addrOf(node)) })
		b.answer(probe, flotillav1.Code_INVALID)
	}
}

// TestACommandGetsMoreTimeWhileANodeWorksOnIt checks that a command with a timeout of 10 s can succeed after 30 s if
// its node answers the probes.
func TestACommandGetsMoreTimeWhileANodeWorksOnIt(t *testing.T) {
	b := newBench(t)
	b.submit(longCommand())
	q := b.takeRequest(1)
	if q.GraceMs != 60_000 || q.TimeoutMs != 10_000 {
		t.Errorf("the request has a timeout of %d ms and a grace period of %d ms, want 10000 and 60000", q.TimeoutMs, q.GraceMs)
	}
	b.keepWorking(1, 30*time.Second)
	b.answer(q, flotillav1.Code_OK)
	b.expectSuccess()
}

// TestALongCommandFailsOverFromASilentNode checks that a long command goes to another node as quickly as any other
// command if its node stops responding.
func TestALongCommandFailsOverFromASilentNode(t *testing.T) {
	for _, workTime := range []time.Duration{0, 5 * time.Second, 30 * time.Second} {
		b := newBench(t)
		b.submit(longCommand())
		first := b.takeRequest(1)
		b.keepWorking(1, workTime)
		failedAt := b.now
		b.advanceTime()
		// This request is a probe.
		b.takeRequest(1)
		b.advanceTime()
		expectSameNumber(t, first, b.takeRequest(2))
		if silence := b.now.Sub(failedAt); silence > attemptTimeoutDefault {
			t.Errorf("after %v of work, another node is asked after %v", workTime, silence)
		}
	}
}

// TestProbesAreShared checks that the router probes a node once per interval, however many calls wait for that node.
func TestProbesAreShared(t *testing.T) {
	b := newBench(t)
	for range 10 {
		b.submit(longCommand())
		b.now = b.now.Add(10 * time.Millisecond)
	}
	b.sends = nil
	start := b.now
	b.keepWorking(1, 5*time.Second)
	if b.r.lastID > 10+6 {
		t.Errorf("%d probes in %v, want at most 6", b.r.lastID-10, b.now.Sub(start))
	}
}

// TestALongCommandIsSentAgain checks that a command is retried under the same number if its node fails after working on
// it for a long time. The retry gets little time, unless a node works on it again.
func TestALongCommandIsSentAgain(t *testing.T) {
	b := newBench(t)
	b.submit(longCommand())
	first := b.takeRequest(1)
	b.keepWorking(1, 30*time.Second)
	b.answer(first, flotillav1.Code_UNKNOWN)
	b.advanceTime()
	retry := b.takeRequest(1)
	expectSameNumber(t, first, retry)
	b.keepWorking(1, 30*time.Second)
	b.answer(retry, flotillav1.Code_BUSY)
	for start := b.now; len(b.deliveries) == 0; b.advanceTime() {
		if b.now.Sub(start) > takeoverTime+time.Second {
			t.Fatal("the command is repeated for too long")
		}
		for _, s := range b.sends {
			b.answer(s.Request, flotillav1.Code_BUSY)
		}
		b.sends = nil
	}
	b.expectFailure(ReasonDeadline, true /* mayHaveEffect */)
}

func TestOnlyAnAttemptInFlightConfirmsAWaitCheck(t *testing.T) {
	b := newBench(t)
	b.submit(longCommand())
	q := b.takeRequest(1)
	check := &flotillav1.Response{WaitCheck: &flotillav1.WaitCheck{RequestId: q.Id, Token: 7}}
	b.do(func() { b.r.Response(b.now, check) })
	if confirmation := b.takeRequest(1); !q.TakesWaitChecks || confirmation.WaitToken != 7 {
		t.Errorf("sent %v and %v, want a request that takes checks, and the token", q, confirmation)
	}
	b.answer(q, flotillav1.Code_UNAVAILABLE)
	b.takeRequest(2)
	b.do(func() { b.r.Response(b.now, check) })
	b.expectQuiet()
}
