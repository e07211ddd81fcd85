package client

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// stubWatches is a dialer whose requests work normally. Its watches never reach a node: they only call the function in
// the field watch.
type stubWatches struct {
	Dialer
	channel
	watch                  func(context.Context) error
	dials, closes, streams atomic.Int64
}

func (d *stubWatches) dialWatches(Target) (channel, *traffic, error) {
	d.dials.Add(1)
	return d, newTraffic(nil), nil
}

func (d *stubWatches) NewStream(ctx context.Context, _ *grpc.StreamDesc, _ string, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	d.streams.Add(1)
	return nil, d.watch(ctx)
}

func (d *stubWatches) Close() error {
	d.closes.Add(1)
	return nil
}

func brokenWatch(context.Context) error { return errors.New("too many open files") }

func silentWatch(ctx context.Context) error {
	<-ctx.Done()
	return ctx.Err()
}

func withStubWatches(t *testing.T, watch func(context.Context) error) (*fakeCluster, *Client, *stubWatches) {
	f := newFakeCluster(t, 1)
	d := &stubWatches{Dialer: f.dialer(), watch: watch}
	return f, f.client(Options{Dialer: d, Maps: f.client(Options{}).maps, Timeout: 2 * time.Second}), d
}

func mustLock(t *testing.T, c *Client, name string) *Lock {
	t.Helper()
	l, err := c.Lock(contextWithTimeout(t, 10*time.Second), name, LockTTL(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func expectLossWithin(t *testing.T, l *Lock, limit time.Duration) {
	t.Helper()
	if _, err := l.client.Delete(t.Context(), l.key); err != nil {
		t.Fatal(err)
	}
	time.Sleep(limit)
	if l.Err() == nil {
		t.Errorf("the holder has not noticed the deletion within %v", limit)
	}
}

func TestHoldersLeaveWatchesToWaiters(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		_, c, d := withStubWatches(t, silentWatch)
		for i := range holderWatchesMax {
			mustLock(t, c, fmt.Sprint("job", i))
		}
		time.Sleep(2 * holderWatchDelay)
		expectLossWithin(t, mustLock(t, c, "last"), pollPauses.Max)
		if got := d.streams.Load(); got != holderWatchesMax {
			t.Errorf("holders have %d watches, want %d", got, holderWatchesMax)
		}
	})
}

func TestShortLocksOpenFewConnections(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		_, c, d := withStubWatches(t, silentWatch)
		holdLock := func(duration time.Duration, wantDials, wantCloses int64) {
			t.Helper()
			l := mustLock(t, c, "job")
			time.Sleep(duration)
			if err := l.Unlock(t.Context()); err != nil || d.dials.Load() != wantDials || d.closes.Load() != wantCloses {
				t.Fatalf("%d dials and %d closes, want %d and %d: %v", d.dials.Load(), d.closes.Load(), wantDials, wantCloses, err)
			}
		}
		holdLock(holderWatchDelay/2, 0 /* wantDials */, 0 /* wantCloses */)
		for range 2 * watchConnIdleMax / time.Second {
			holdLock(time.Second, 1 /* wantDials */, 0 /* wantCloses */)
		}
		time.Sleep(2 * watchConnIdleMax)
		holdLock(time.Second, 2 /* wantDials */, 1 /* wantCloses */)
		c.Close()
		if d.closes.Load() != 2 {
			t.Error("Close has left a connection open")
		}
	})
}

func TestCallersPollIfWatchesFail(t *testing.T) {
	for _, watch := range []func(context.Context) error{brokenWatch, silentWatch} {
		loopback.Virtual(t, func(t *testing.T) {
			_, c, d := withStubWatches(t, watch)
			first := mustLock(t, c, "job")
			time.AfterFunc(time.Second, func() { _ = first.Unlock(t.Context()) })
			second := mustLock(t, c, "job")
			time.Sleep(20 * time.Second)
			d.dials.Store(0)
			time.Sleep(time.Minute)
			if dials := d.dials.Load(); dials > 80 {
				t.Errorf("a holder has dialed %d times in a minute", dials)
			}
			expectLossWithin(t, second, watchSilence+time.Second)
		})
	}
}

func TestAPopWithoutAWatchOutlastsAnOutage(t *testing.T) {
	for _, watch := range []func(context.Context) error{brokenWatch, silentWatch} {
		loopback.Virtual(t, func(t *testing.T) {
			f, c, d := withStubWatches(t, watch)
			outageEnds := time.Now().Add(20 * time.Second)
			f.withLock(func() {
				f.intercept = func(uint64, *flotillav1.Request) (*flotillav1.Response, bool) {
					return nil, d.streams.Load() > 0 && time.Now().Before(outageEnds)
				}
			})
			queue := c.List(keyOf(0, "queue"))
			ctx, cancel := context.WithCancel(t.Context()) // A deadline would replace Options.Timeout.
			defer time.AfterFunc(time.Minute, cancel).Stop()
			defer time.AfterFunc(30*time.Second, func() { _, _ = queue.PushRight(ctx, []byte("job")) }).Stop()
			if got, err := queue.PopLeftWait(ctx); string(got) != "job" || err != nil {
				t.Errorf("popped %q, %v", got, err)
			}
		})
	}
}

func TestAFullConnectionGetsNoFurtherWatch(t *testing.T) {
	const nodeStreamsMax = 1024
	var conns watchConns
	var acquired []*watchConn
	d := new(stubWatches)
	for range 2*nodeStreamsMax + 1 {
		conn, err := conns.acquire(d, Target{Addr: "node"})
		if err != nil || conn.streamCount > nodeStreamsMax {
			t.Fatalf("acquire returned %+v, %v; want a connection within the node's limit of streams", conn, err)
		}
		acquired = append(acquired, conn)
	}
	conns.release(acquired[0], true /* isUnusable */)
	for _, conn := range acquired[1:] {
		conns.releaseHealthy(conn)
	}
	conns.close()
	if d.dials.Load() != 3 || d.closes.Load() != 3 {
		t.Errorf("%d dials and %d closes, want 3 of each", d.dials.Load(), d.closes.Load())
	}
}
