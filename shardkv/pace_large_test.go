package shardkv

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/moves"
)

// TestAMoveOfLargeValuesConverges writes values that each fill one page of a shard's copy. The target
// copies ten of them per second, while four writers write sixty. The source must slow the writers down
// enough, without failing a write.
func TestAMoveOfLargeValuesConverges(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		key := keyIn(0)
		w.intercept(func(*flotillav1.PullRequest, *flotillav1.PullResponse) bool {
			time.Sleep(100 * time.Millisecond) // Simulate a slow disk at the target.
			return false
		})
		value := strings.Repeat("x", moves.PageBytesDefault)
		stop := make(chan struct{})
		var writers sync.WaitGroup
		var slowestNanos atomic.Int64
		for i := range 4 {
			writers.Go(func() {
				group := testGroup
				for n := i; ; n += 4 {
					select {
					case <-stop:
						return
					default:
					}
					startedAt := time.Now()
					for isWritten := false; !isWritten; time.Sleep(60 * time.Millisecond) {
						q := newRequest(wirePut(fmt.Sprintf("{%s}%d", key, n%20), value))
						q.Group = uint64(group)
						q.TimeoutMs = 5_000
						r, err := w.byID[group].server.Do(context.Background(), q)
						switch {
						case err == nil && r.GetCode() == flotillav1.Code_MOVED:
							group = testGroup + otherGroup - group
						case err != nil, r.GetCode() != flotillav1.Code_OK && r.GetCode() != flotillav1.Code_BUSY:
							t.Errorf("a write got %v, %v; want OK, BUSY or MOVED", r, err)
							return
						default:
							isWritten = r.GetCode() == flotillav1.Code_OK
						}
					}
					slowestNanos.Store(max(slowestNanos.Load(), int64(time.Since(startedAt))))
				}
			})
		}
		time.Sleep(100 * time.Millisecond)
		w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
		startedAt := time.Now()
		w.waitUntil("the target serves the shard", func() bool { return b.shard(0).State == machine.ShardOwned })
		t.Logf("served after %v; the slowest write took %v", time.Since(startedAt), time.Duration(slowestNanos.Load()))
		close(stop)
		writers.Wait()
		if slowest := time.Duration(slowestNanos.Load()); slowest > 5*time.Second {
			t.Errorf("a write took %v, want at most 5 s", slowest)
		}
	})
}
