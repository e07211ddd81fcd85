package routing

import (
	"bytes"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
)

// limited gives a request an owner and a size limit for its response.
func limited(q *flotillav1.Request, replyBytes uint64) *flotillav1.Request {
	q.Owner = 7
	q.ReplyBytes = replyBytes
	return q
}

// demandRoom responds that a request needs a higher size limit.
func (b *bench) demandRoom(q *flotillav1.Request, need uint64) {
	b.t.Helper()
	if q.Owner != 7 || q.ReplyBytes == 0 {
		b.t.Fatalf("sent %v", q)
	}
	b.answer(q, flotillav1.Code_BUSY, func(p *flotillav1.Response) { p.NeedBytes = need })
}

// needs checks that a call has ended with the given NeedBytes.
func (b *bench) needs(length uint64) {
	b.t.Helper()
	if d := b.end(); d.Response.GetCode() != flotillav1.Code_BUSY || d.Response.NeedBytes != length {
		b.t.Fatalf("ended with %+v, %v; want a need of %d bytes", d.Failure, d.Response, length)
	}
	b.quiet()
}

func TestAReadThatNeedsRoomIsNotRetried(t *testing.T) {
	b := wideBench(t)
	b.submit(limited(gets(0), 100))
	b.demandRoom(b.sent(1), 500)
	b.needs(500)

	b.submit(limited(gets(3, 0), 100))
	low, high := b.takeReads(false, 0)
	b.demandRoom(low, 500)
	b.demandRoom(high, 300)
	b.needs(800)
}

func TestEachPartOfAFrameHasItsOwnReplyLimit(t *testing.T) {
	b, _ := busyBench(t)
	b.submit(limited(gets(0), 1))
	b.answer(b.sent(1), flotillav1.Code_OK, answeredWith(5))
	b.needs(4)

	q := new(flotillav1.Request)
	for range 3 {
		q.Frame = wire.AppendCommand(q.Frame, frame.Head{}, gets(0).Ops...)
	}
	b.submit(limited(q, 10))
	sent := b.sent(1)
	b.answer(sent, flotillav1.Code_OK, answeredWith(5, 6, 7))
	var want flotillav1.Response
	answeredWith(5, 0, 0)(&want)
	if got := b.end().Response; sent.Owner != 7 || !bytes.Equal(got.Frame, want.Frame) {
		t.Errorf("sent %v, and ended with %v", sent, got)
	}
}

func TestAWriteAsksForRoomOnlyIfItHadNoEffect(t *testing.T) {
	b := wideBench(t)
	b.submit(limited(puts(0), 100))
	b.demandRoom(b.sent(1), 500)
	b.needs(500)

	b.submit(limited(puts(0), 100))
	b.answer(b.sent(1), flotillav1.Code_UNKNOWN)
	if len(b.sends) == 0 {
		b.pass()
	}
	if again := b.sends[0].Request; again.ReplyBytes != 0 {
		t.Errorf("after an unknown outcome, sent %v", again)
	}
}

func TestATransactionThatNeedsRoomReleasesItsLocks(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	b.submit(limited(puts(0, 3), 100))
	b.answer(b.toStep(0, flotillav1.Txn_PREPARE), flotillav1.Code_OK, compared)
	b.demandRoom(b.toStep(3, flotillav1.Txn_DECIDE), 500)
	if q := b.toStep(0, flotillav1.Txn_RESOLVE); q.Txn.Verdict != flotillav1.Txn_ABORTED {
		t.Errorf("sent %v", q)
	}
	b.needs(1000)
}
