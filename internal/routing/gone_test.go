package routing

import (
	"testing"
)

func TestTheLeaderLearnsThatAReaderHasGone(t *testing.T) {
	b := newBench(t)
	isGone := false
	b.r.options.Gone = func(uint64) bool { return isGone }
	for _, isRead := range []bool{false, true} {
		q := withReplyLimit(longCommand(), 0)
		q.Ops[0].GetRun().Reads = isRead
		b.submit(q)
		b.takeRequest(1)
	}
	wake := func() {
		var out Output
		b.r.Take(&out)
		b.now = out.Wake
		b.do(func() { b.r.Tick(b.now) })
	}
	wake()
	b.expectQuiet()
	isGone = true
	wake()
	if notice := b.takeRequest(1); !notice.OwnerGone || notice.Owner != 7 {
		t.Errorf("sent %v, want a notice that owner 7 has gone", notice)
	}
	b.expectFailure(ReasonCancelled, false /* mayHaveEffect */)
	if b.r.Calls() != 1 {
		t.Error("the write was cancelled too, want it to continue")
	}
}
