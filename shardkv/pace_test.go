package shardkv

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// TestAMoveConvergesAtAnyRate writes faster than the target can copy. The source must slow the writers down without
// failing a write, and hand the shard off.
func TestAMoveConvergesAtAnyRate(t *testing.T) {
	serveTwo(t, func(w *twoGroups, a, b *testServer) {
		key := keyIn(0)
		a.wantCode(a.do(newRequest(wirePut(key, "v"))), flotillav1.Code_OK)
		var pages atomic.Int64
		w.intercept(func(q *flotillav1.PullRequest, _ *flotillav1.PullResponse) bool {
			pages.Add(1)
			time.Sleep(5 * time.Millisecond) // Simulate a slow disk at the target.
			return false
		})
		value := strings.Repeat("x", 2<<10)
		stop := make(chan struct{})
		var writers sync.WaitGroup
		var redirects, slowestNanos atomic.Int64
		for i := range 40 {
			writers.Go(func() {
				group := testGroup
				for n := i; ; n += 40 {
					select {
					case <-stop:
						return
					default:
					}
					startedAt := time.Now()
					q := newRequest(wirePut(fmt.Sprintf("{%s}%d", key, n%2_000), value))
					q.Group = uint64(group)
					q.TimeoutMs = 5_000
					r, err := w.byID[group].server.Do(context.Background(), q)
					slowestNanos.Store(max(slowestNanos.Load(), int64(time.Since(startedAt))))
					time.Sleep(time.Duration(rand.IntN(2000)) * time.Microsecond)
					switch {
					case err == nil && r.GetCode() == flotillav1.Code_MOVED:
						group = testGroup + otherGroup - group
						redirects.Add(1)
					case err != nil, r.GetCode() != flotillav1.Code_OK && r.GetCode() != flotillav1.Code_BUSY:
						t.Errorf("a write got %v, %v; want OK, BUSY or MOVED", r, err)
						return
					}
				}
			})
		}
		time.Sleep(100 * time.Millisecond)
		w.beginMove(b, testGroup, 0 /* shard */, 1 /* id */, 1 /* generation */)
		startedAt := time.Now()
		w.waitUntil("the target serves the shard", func() bool { return b.shard(0).State == machine.ShardOwned })
		t.Logf("served after %v and %d pages; the slowest write took %v", time.Since(startedAt), pages.Load(), time.Duration(slowestNanos.Load()))
		close(stop)
		writers.Wait()
		if slowest := time.Duration(slowestNanos.Load()); slowest > 2*time.Second {
			t.Errorf("a write took %v, want at most 2 s", slowest)
		}
	})
}

// TestTheFirstCopyEndsWhileKeysAreAppended adds ten ascending keys for each page that is copied. They lie between two
// older keys. A page has room for one key.
func TestTheFirstCopyEndsWhileKeysAreAppended(t *testing.T) {
	const pagesMax = 20
	for _, method := range []machine.Verification{machine.ByPages, machine.ByDigests} {
		serveVotedMove(t, method, func(m *votedMove) {
			appendKeys := func(page int64) {
				for i := range 10 {
					m.putKeys(fmt.Sprintf("log/%03d/%d", page, i))
				}
			}
			appendKeys(0)
			m.putKeys("tail")
			var pages atomic.Int64
			m.start(func(q *flotillav1.PullRequest, r *flotillav1.PullResponse) {
				if q.GetRound() > 0 {
					t.Errorf("method %d: the copy is made or compared again", method)
				}
				isFirstCopy := q.GetWant() == flotillav1.PullRequest_WANT_SCAN && len(r.GetTo()) > 0 && !r.GetFrozen()
				if isFirstCopy && pages.Add(1) < pagesMax {
					appendKeys(pages.Load())
				}
			})
			m.waitDone()
			if got := pages.Load(); got >= pagesMax {
				t.Errorf("method %d: the first copy took %d pages, and ended only after the writer had stopped", method, got)
			}
		})
	}
}
