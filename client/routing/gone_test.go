package routing

import (
	"testing"
)

func TestTheLeaderLearnsThatAReaderHasGone(t *testing.T) {
	b := newBench(t)
	gone := false
	b.r.options.Gone = func(uint64) bool { return gone }
	for _, reads := range []bool{false, true} {
		q := withReplyLimit(longCommand(), 0)
		q.Ops[0].GetRun().Reads = reads
		b.submit(q)
		b.sent(1)
	}
	wake := func() {
		var out Output
		b.r.Take(&out)
		b.now = out.Wake
		b.do(func() { b.r.Tick(b.now) })
	}
	wake()
	b.expectQuiet()
	gone = true
	wake()
	if notice := b.sent(1); !notice.OwnerGone || notice.Owner != 7 {
		t.Errorf("sent %v", notice)
	}
	b.expectFailure(ReasonCancelled, false)
	if b.r.Calls() != 1 {
		t.Error("the write must go on")
	}
}
