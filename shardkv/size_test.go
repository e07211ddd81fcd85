package shardkv

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// TestAReportDoesNotWaitForASlowEstimate checks that Size returns the previous size while an estimate is running, and
// the new size afterwards.
func TestAReportDoesNotWaitForASlowEstimate(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		oldSize := b.server.Size(testGroup)
		b.do(newRequest(wirePut(keyIn(0), strings.Repeat("x", 1<<20))))
		time.Sleep(sizeInterval)
		blocked := make(chan struct{})
		b.server.estimates.runAndWait(time.Millisecond, func() { <-blocked })
		if got := b.server.Size(testGroup); oldSize == nil || got != oldSize {
			t.Errorf("the size during an estimate is %v, want the previous size %v", got, oldSize)
		}
		close(blocked)
		synctest.Wait()
		if got := b.server.Size(testGroup); got.GetBytes() < 1<<20 {
			t.Errorf("the size after the estimate is %v, want at least 1 MiB", got)
		}
	})
}

func TestManyShardsWithoutEtcdsAreSeldomSearched(t *testing.T) {
	withServer(t, func(t *testing.T, b *testServer) {
		g, searches := b.server.group(testGroup), 0
		g.size.size.Store(&flotillav1.GroupSize{Shards: 16 << 10})
		for range 20 {
			b.do(newRequest(wirePut(keyIn(0), "v")))
			time.Sleep(sizeInterval)
			oldIndex := g.size.etcdsIndex
			if err := g.measureEtcds(time.Now()); err != nil {
				t.Fatal(err)
			}
			if g.size.etcdsIndex != oldIndex {
				searches++
			}
		}
		if searches != 2 {
			t.Errorf("the group was searched %d times in 100 seconds, want 2", searches)
		}
	})
}
