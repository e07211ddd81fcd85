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
		oldSize := b.server.Size(rigGroup)
		b.do(ask(wirePut(keyIn(0), string(make([]byte, 1<<20)))))
		time.Sleep(sizeInterval)
		blocked := make(chan struct{})
		b.server.estimates.runAndWait(time.Millisecond, func() { <-blocked })
		if got := b.server.Size(rigGroup); oldSize == nil || got != oldSize {
			t.Errorf("the size during an estimate is %v, want the previous size %v", got, oldSize)
		}
		close(blocked)
		synctest.Wait()
		if got := b.server.Size(rigGroup); got.GetBytes() < 1<<20 {
			t.Errorf("the size after the estimate is %v, want at least 1 MiB", got)
		}
	})
}
