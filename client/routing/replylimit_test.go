package routing

import (
	"bytes"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
)

// withReplyLimit gives a request an owner and a size limit for its response.
func withReplyLimit(q *flotillav1.Request, replyBytes uint64) *flotillav1.Request {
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

// expectNeedBytes checks that a call has ended with the given NeedBytes.
func (b *bench) expectNeedBytes(length uint64) {
	b.t.Helper()
	if d := b.takeDelivery(); d.Response.GetCode() != flotillav1.Code_BUSY || d.Response.NeedBytes != length {
		b.t.Fatalf("ended with %+v, %v; want a need of %d bytes", d.Failure, d.Response, length)
	}
	b.expectQuiet()
}

func TestAReadThatNeedsRoomIsNotRetried(t *testing.T) {
	b := wideBench(t)
	b.submit(withReplyLimit(gets(0), 100))
	b.demandRoom(b.sent(1), 500)
	b.expectNeedBytes(500)

	b.submit(withReplyLimit(gets(3, 0), 100))
	low, high := b.takeReads(false, 0)
	b.demandRoom(low, 500)
	b.demandRoom(high, 300)
	b.expectNeedBytes(800)
}

func TestEachPartOfAFrameHasItsOwnReplyLimit(t *testing.T) {
	b, _ := busyBench(t)
	b.submit(withReplyLimit(gets(0), 1))
	b.answer(b.sent(1), flotillav1.Code_OK, answeredWith(5))
	b.expectNeedBytes(4)

	q := new(flotillav1.Request)
	for range 3 {
		q.Frame = wire.AppendCommand(q.Frame, frame.Head{}, gets(0).Ops...)
	}
	b.submit(withReplyLimit(q, 10))
	sent := b.sent(1)
	b.answer(sent, flotillav1.Code_OK, answeredWith(5, 6, 7))
	var want flotillav1.Response
	answeredWith(5, 0, 0)(&want)
	if got := b.takeDelivery().Response; sent.Owner != 7 || !bytes.Equal(got.Frame, want.Frame) {
		t.Errorf("sent %v, and ended with %v", sent, got)
	}
}

func TestAWriteAsksForRoomOnlyIfItHadNoEffect(t *testing.T) {
	b := wideBench(t)
	b.submit(withReplyLimit(puts(0), 100))
	b.demandRoom(b.sent(1), 500)
	b.expectNeedBytes(500)

	b.submit(withReplyLimit(puts(0), 100))
	b.answer(b.sent(1), flotillav1.Code_UNKNOWN)
	if len(b.sends) == 0 {
		b.advanceTime()
	}
	if again := b.sends[0].Request; again.ReplyBytes != 0 {
		t.Errorf("after an unknown outcome, sent %v", again)
	}
}

func TestATransactionThatNeedsRoomReleasesItsLocks(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	b.submit(withReplyLimit(puts(0, 3), 100))
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_OK, compared)
	b.demandRoom(b.stepToShard(3, flotillav1.Txn_DECIDE), 500)
	if q := b.stepToShard(0, flotillav1.Txn_RESOLVE); q.Txn.Verdict != flotillav1.Txn_ABORTED {
		t.Errorf("sent %v", q)
	}
	b.expectNeedBytes(1000)
}
