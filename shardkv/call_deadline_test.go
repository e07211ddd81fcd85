package shardkv

import (
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
)

func TestALargeWriteOutlastsItsAttempt(t *testing.T) {
	const large = frame.CommandBytesMax + 1
	const timeout, faultAt, patience = 2 * time.Second, 4 * time.Second, 8 * time.Second
	nothing := func(*testServer) {}
	for _, c := range []struct {
		name  string
		bytes int
		fault func(*testServer)
		want  time.Duration
	}{
		{"small", 1, nothing, timeout},
		{"large", large, nothing, patience},
		{"no quorum", large, func(b *testServer) { b.quorumLost.Store(true) }, faultAt},
		{"deposed", large, func(b *testServer) { b.host.withLock(func() { b.host.leader = selfNode + 1 }) }, faultAt},
		{"redirected", large, func(b *testServer) { b.server.Redirect(testGroup) }, faultAt},
	} {
		t.Run(c.name, func(t *testing.T) {
			withServer(t, func(t *testing.T, b *testServer) {
				b.host.withLock(func() { b.host.stalled = true })
				q := newRequest(wirePut(keyIn(0), strings.Repeat("v", c.bytes)))
				q.Session = &flotillav1.Session{ClientId: 1, BirthMs: time.Now().UnixMilli(), Seq: 1, Lowest: 1}
				q.TimeoutMs, q.PatienceMs = uint32(timeout.Milliseconds()), uint32(patience.Milliseconds())
				defer time.AfterFunc(faultAt, func() { c.fault(b) }).Stop()

				stream := &batchStream{arrived: make(chan struct{}, 1)}
				responses, startedAt := make(chan *flotillav1.Response, 1), time.Now()
				done := func(r *flotillav1.Response) { responses <- r }
				b.server.submitAll(nil, []*flotillav1.Request{q}, done, &origin{ctx: t.Context(), batch: stream}, nil)
				b.wantCode(<-responses, flotillav1.Code_UNKNOWN)
				if elapsed := time.Since(startedAt); (elapsed - c.want).Abs() > keepalivePeriod {
					t.Errorf("the write ended after %v, want about %v", elapsed, c.want)
				}
				if got, want := stream.keepaliveDue.Load(), c.want > timeout; got != want {
					t.Errorf("a keepalive is due: %t, want %t", got, want)
				}
			})
		})
	}
}
