package shardkv

import (
	"testing"
	"testing/synctest"
	"time"
)

// TestAReportDoesNotWaitForASlowEstimate checks that Size returns the previous size while an estimate is running, and
// the new size afterwards.
func TestAReportDoesNotWaitForASlowEstimate(t *testing.T) {
	serve(t, func(t *testing.T, b *bench) {
		before := b.server.Size(rigGroup)
		b.do(ask(wirePut(keyIn(0), string(make([]byte, 1<<20)))))
		time.Sleep(sizeEvery)
		slow := make(chan struct{})
		b.server.estimates.runAndWait(time.Millisecond, func() { <-slow })
		if got := b.server.Size(rigGroup); before == nil || got != before {
			t.Errorf("during an estimate: %v, and before it %v", got, before)
		}
		close(slow)
		synctest.Wait()
		if got := b.server.Size(rigGroup); got.GetBytes() < 1<<20 {
			t.Errorf("after it: %v", got)
		}
	})
}
