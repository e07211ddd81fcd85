package client

import (
	"context"
	"errors"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestTheGateBoundsCallsAndBytesInOrder(t *testing.T) {
	g := newGate(2 /* callsMax */, 100 /* bytesMax */)
	ctx := context.Background()
	if err := g.wait(ctx, 60); err != nil {
		t.Fatal(err)
	}
	if g.tryEnter(60) {
		t.Fatal("a call entered beyond the byte limit")
	}
	entered := make(chan int, 2)
	for i := range 2 {
		waiterCount := len(g.waiters)
		go func() {
			if g.wait(ctx, 60-20*i) == nil {
				entered <- i
			}
		}()
		wait.For(t, "the call to wait at the gate", func() bool {
			g.mu.Lock()
			defer g.mu.Unlock()
			return len(g.waiters) == waiterCount+1
		})
	}
	if g.tryEnter(1) {
		t.Fatal("a call entered ahead of the waiting calls")
	}
	g.leave(60)
	if first, second := <-entered, <-entered; first+second != 1 {
		t.Fatalf("the calls %d and %d entered, want 0 and 1", first, second)
	}
	g.leave(60)
	g.leave(40)
	if g.calls != 0 || g.bytes != 0 {
		t.Fatalf("%d calls and %d bytes left", g.calls, g.bytes)
	}
	if !g.tryEnter(1000) {
		t.Fatal("an empty gate refused a request that is larger than the byte limit")
	}
}

func TestACanceledWaitLeavesTheGateEmpty(t *testing.T) {
	g := newGate(1, 100)
	if !g.tryEnter(1) {
		t.Fatal("an empty gate refused a call")
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if err := g.wait(ctx, 1); !errors.Is(err, context.Canceled) {
		t.Fatalf("wait with a cancelled context returned %v, want Canceled", err)
	}
	g.leave(1)
	if g.calls != 0 || g.bytes != 0 || len(g.waiters) != 0 {
		t.Fatalf("%d calls, %d bytes, %d waiting; want an empty gate", g.calls, g.bytes, len(g.waiters))
	}
	g.close()
	if err := g.wait(context.Background(), 1); !errors.Is(err, ErrClosed) {
		t.Fatalf("wait at a closed gate returned %v, want ErrClosed", err)
	}
}

func TestPastItsBoundSubmitIsBusyAndMethodsWait(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.intercept = func(uint64, *flotillav1.Request) (*flotillav1.Response, bool) { return nil, true /* drop */ }
		c := f.client(Options{CallsMax: 1})
		firstErr := make(chan error, 1)
		c.Submit(writeRequest(incrOp("k", 1)), func(_ *flotillav1.Response, err error) { firstErr <- err })
		secondErr := make(chan error, 1)
		c.Submit(writeRequest(incrOp("k", 1)), func(_ *flotillav1.Response, err error) { secondErr <- err })
		if err := <-secondErr; !errors.Is(err, ErrBusy) {
			t.Fatalf("Submit at a full gate failed with %v, want ErrBusy", err)
		}
		if _, err := c.Incr(contextWithTimeout(t, 50*time.Millisecond), "k", 1); !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrUnknownOutcome) {
			t.Fatalf("Incr at a full gate returned %v, want DeadlineExceeded without ErrUnknownOutcome", err)
		}
		c.Close()
		<-firstErr
	})
}

func TestAWaitCanceledAsItIsAdmittedFreesItsSlot(t *testing.T) {
	g := newGate(1, 100)
	g.tryEnter(1)
	w := &gateWaiter{bytes: 1, done: make(chan struct{})}
	g.waiters = append(g.waiters, w)
	// The waiter is admitted.
	g.leave(1)
	<-w.done
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	// The waiter gives up at the same time.
	if err := g.giveUp(ctx, w); !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	if !g.tryEnter(1) {
		t.Fatal("the room of the waiter that gave up was not released")
	}
}

func TestEveryCallLeavesTheGate(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c := newFakeCluster(t, 1).client(Options{CallsMax: 2})
		for range 10 {
			if _, err := c.Incr(contextWithTimeout(t, 5*time.Second), "k", 1); err != nil {
				t.Fatal(err)
			}
			done := make(chan error, 1)
			c.Submit(writeRequest(incrOp("k", 1)), func(_ *flotillav1.Response, err error) { done <- err })
			if err := <-done; err != nil {
				t.Fatal(err)
			}
		}
		if c.gate.calls != 0 || c.gate.bytes != 0 {
			t.Fatalf("%d calls and %d bytes are left in the gate", c.gate.calls, c.gate.bytes)
		}
	})
}

// Requests that end a transaction bypass a full gate, because the calls that fill it may be waiting for that
// transaction's locks.
func TestEndsOfTransactionsPassAFullGate(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) { return nil, q.GetTxn() == nil }
		c := f.client(Options{CallsMax: 1})
		c.Submit(writeRequest(incrOp("k", 1)), func(*flotillav1.Response, error) {})
		// Submit refuses a PREPARE as invalid, because only the router may send that step.
		for step, shouldPass := range map[flotillav1.Txn_Step]bool{flotillav1.Txn_RESOLVE: true, flotillav1.Txn_ASK: true, flotillav1.Txn_LIFT: true, flotillav1.Txn_PREPARE: false} {
			errs := make(chan error, 1)
			c.Submit(&flotillav1.Request{Txn: &flotillav1.Txn{Step: step}}, func(_ *flotillav1.Response, err error) { errs <- err })
			err := <-errs
			wasRefused := shouldPass && err != nil
			wasLetIn := !shouldPass && !errors.Is(err, ErrInvalid)
			if wasRefused || wasLetIn {
				t.Errorf("%v: %v", step, err)
			}
		}
		if c.gate.calls != 1 {
			t.Errorf("the gate counts %d calls, want 1", c.gate.calls)
		}
	})
}
