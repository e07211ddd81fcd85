package routing

import (
	"bytes"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
)

// withReplyLimit gives a request an owner and a size limit for its response.
func withReplyLimit(q *flotillav1.Request, replyBytes uint64) *flotillav1.Request {
	q.Owner = 7
	q.ReplyBytes = replyBytes
	return q
}

// answerNeedBytes responds that a request needs a higher size limit.
func (b *bench) answerNeedBytes(q *flotillav1.Request, neededBytes uint64) {
	b.t.Helper()
	if q.Owner != 7 || q.ReplyBytes == 0 {
		b.t.Fatalf("sent %v, want owner 7 and a size limit", q)
	}
	b.answer(q, flotillav1.Code_BUSY, func(p *flotillav1.Response) { p.NeedBytes = neededBytes })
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
	b.answerNeedBytes(b.takeRequest(1), 500)
	b.expectNeedBytes(500)

	b.submit(withReplyLimit(gets(3, 0), 100))
	low, _ := b.takeFetches(fullStalenessMs, fullStalenessMs)
	b.answerNeedBytes(low, 900) // The size of stale values does not count.
	low, high := b.takeFetches(0, 0)
	b.answerNeedBytes(low, 500)
	b.answerNeedBytes(high, 300)
	b.expectNeedBytes(800)
}

func TestEachPartOfAFrameHasItsOwnReplyLimit(t *testing.T) {
	b, _ := busyBench(t)
	b.submit(withReplyLimit(gets(0), 1))
	b.answer(b.takeRequest(1), flotillav1.Code_OK, answeredWith(5))
	b.expectNeedBytes(4)

	q := new(flotillav1.Request)
	for range 3 {
		q.Frame = wire.AppendCommand(q.Frame, frame.Head{}, gets(0).Ops...)
	}
	b.submit(withReplyLimit(q, 10))
	sent := b.takeRequest(1)
	b.answer(sent, flotillav1.Code_OK, answeredWith(5, 6, 7))
	var want flotillav1.Response
	answeredWith(5, 0, 0)(&want)
	if got := b.takeDelivery().Response; sent.Owner != 7 || !bytes.Equal(got.Frame, want.Frame) {
		t.Errorf("sent %v, and ended with %v; want owner 7, and only the first command's result", sent, got)
	}
}

func TestAWriteAsksForRoomOnlyIfItHadNoEffect(t *testing.T) {
	b := wideBench(t)
	b.submit(withReplyLimit(puts(0), 100))
	b.answerNeedBytes(b.takeRequest(1), 500)
	b.expectNeedBytes(500)

	b.submit(withReplyLimit(puts(0), 100))
	b.answer(b.takeRequest(1), flotillav1.Code_UNKNOWN)
	if len(b.sends) == 0 {
		b.advanceTime()
	}
	if retry := b.sends[0].Request; retry.ReplyBytes != 0 {
		t.Errorf("after an unknown outcome, sent %v, want no size limit", retry)
	}
}

func TestATransactionThatNeedsRoomReleasesItsLocks(t *testing.T) {
	b := wideBench(t)
	b.warmUp(3)
	b.submit(withReplyLimit(puts(0, 3), 100))
	b.answer(b.stepToShard(0, flotillav1.Txn_PREPARE), flotillav1.Code_OK, comparesHold)
	b.answerNeedBytes(b.stepToShard(3, flotillav1.Txn_DECIDE), 500)
	if q := b.stepToShard(0, flotillav1.Txn_RESOLVE); q.Txn.Verdict != flotillav1.Txn_ABORTED {
		t.Errorf("sent %v, want a Resolve that aborts", q)
	}
	b.expectNeedBytes(1000)
}
