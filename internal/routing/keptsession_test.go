package routing

import (
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

func TestAWriteKeepsTheSessionOfItsCaller(t *testing.T) {
	b, _ := busyBench(t) // Any other write would wait for the next frame.
	session := &flotillav1.Session{ClientId: 7, BirthMs: 8, Seq: 9, Lowest: 3}
	submit := func(q *flotillav1.Request) {
		q.Session = session
		b.do(func() { b.r.Submit(b.now, &Call{Request: q, Deadline: b.now.Add(time.Minute), KeepsSession: true}) })
	}
	takeAttempt := func() *flotillav1.Request {
		if len(b.sends) == 0 {
			b.advanceTime()
		}
		q := b.takeRequest(1)
		if !proto.Equal(q.Session, session) || len(q.Frame) > 0 {
			t.Fatalf("sent %v, want a single request with the caller's session", q)
		}
		return q
	}
	for _, code := range []flotillav1.Code{flotillav1.Code_SESSION_EXPIRED, flotillav1.Code_ELSEWHERE} {
		submit(put(0))
		b.answer(takeAttempt(), code)
		if d := b.takeDelivery(); d.Response.GetCode() != code {
			t.Errorf("ended with %+v, want the response %v", d, code)
		}
	}

	// The response SESSION_EXPIRED would say that the call has had no effect.
	submit(put(0))
	b.answer(takeAttempt(), flotillav1.Code_UNKNOWN)
	b.answer(takeAttempt(), flotillav1.Code_SESSION_EXPIRED)
	b.expectFailure(ReasonSessionExpired, true /* mayHaveEffect */)

	submit(puts(0, 1))
	b.expectFailure(ReasonCrossShard, false /* mayHaveEffect */)
}
