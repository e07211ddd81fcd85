package client

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/mapcodec"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// stuckDialer makes a connection whose Send blocks until fail is closed, and then fails.
type stuckDialer struct {
	sendEntered chan struct{}
	fail        chan struct{}
	once        sync.Once
	dialled     atomic.Bool
}

// Dial succeeds only once. After that, the node is unreachable.
func (d *stuckDialer) Dial(context.Context, Target, func([]*flotillav1.Response, error)) (Conn, error) {
	if d.dialled.Swap(true) {
		return nil, errBroken
	}
	return d, nil
}

var errBroken = errors.New("broken")

func (d *stuckDialer) Send([]*flotillav1.Request) error {
	d.once.Do(func() { close(d.sendEntered) })
	<-d.fail
	return errBroken
}

func (d *stuckDialer) Close() error { return nil }

// Of three writes, one is in a Send that fails, and two are still queued. Only the first has an unknown outcome.
func TestOnlySentWritesHaveAnUnknownOutcome(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		d := &stuckDialer{sendEntered: make(chan struct{}), fail: make(chan struct{})}
		m, err := mapcodec.Decode(f.wireMap())
		if err != nil {
			t.Fatal(err)
		}
		c := f.client(Options{Dialer: d, Maps: fixedMap{m}})
		errs := make(chan error, 3)
		put := func() { _, err := c.Put(contextWithTimeout(t, 300*time.Millisecond), "k", nil); errs <- err }
		go put()
		<-d.sendEntered
		go put()
		go put()
		wait.For(t, "two are queued", func() bool {
			c.linksMu.Lock()
			defer c.linksMu.Unlock()
			for _, l := range c.links {
				l.small.mu.Lock()
				defer l.small.mu.Unlock()
				return len(l.small.queue) == 2
			}
			return false
		})
		close(d.fail)
		var unknownCount int
		for range 3 {
			err := <-errs
			if !errors.Is(err, context.DeadlineExceeded) {
				t.Error(err)
			}
			if errors.Is(err, ErrUnknownOutcome) {
				unknownCount++
			}
		}
		if unknownCount != 1 {
			t.Errorf("got %d writes with an unknown outcome, want 1", unknownCount)
		}
	})
}

func TestAMessageIsBounded(t *testing.T) {
	small := &flotillav1.Request{Ops: []*flotillav1.Op{PutOp("k", nil).wire}}
	large := &flotillav1.Request{Ops: []*flotillav1.Op{PutOp("k", make([]byte, ValueBytesMax)).wire}}
	for name, test := range map[string]struct {
		batch []*flotillav1.Request
		want  int
	}{
		"one":               {[]*flotillav1.Request{small}, 1},
		"many":              {slices.Repeat([]*flotillav1.Request{small}, 3*messageRequestsMax), messageRequestsMax},
		"large":             {[]*flotillav1.Request{large, small}, 1},
		"small, then large": {[]*flotillav1.Request{small, large}, 1},
	} {
		if n, _ := messageLength(test.batch); n != test.want {
			t.Errorf("%s: %d requests in a message, want %d", name, n, test.want)
		}
	}
}

// fixedMap is the map of a cluster that does not change.
type fixedMap struct{ m *shardmap.Map }

func (f fixedMap) Current() *shardmap.Map   { return f.m }
func (f fixedMap) Changed() <-chan struct{} { return nil }
func (f fixedMap) Refresh(uint64)           {}

// delayingDialer makes connections that never respond. While signsLeft is positive, each request is followed by a sign
// of life: an empty message with which a node says that it delays requests.
type delayingDialer struct {
	signsLeft atomic.Int32
	deliver   func([]*flotillav1.Response, error)
}

func (d *delayingDialer) Dial(_ context.Context, _ Target, deliver func([]*flotillav1.Response, error)) (Conn, error) {
	d.deliver = deliver
	return d, nil
}

func (d *delayingDialer) Send([]*flotillav1.Request) error {
	if d.signsLeft.Add(-1) >= 0 {
		time.Sleep(100 * time.Millisecond)
		d.deliver(nil, nil)
	}
	return nil
}

func (d *delayingDialer) Close() error { return nil }

// TestADelayedReadTimesOutAsBusy covers a read that a node delays, and whose deadline passes before the node's BUSY
// response arrives. The error must match ErrBusy if the node has sent a sign of life.
func TestADelayedReadTimesOutAsBusy(t *testing.T) {
	for _, test := range []struct {
		name string
		// signs is the number of signs of life that the node sends.
		signs   int32
		timeout time.Duration
	}{{"silent node", 0, time.Second}, {"during the attempt", 1, time.Second}, {"after a retry", 1, 3 * time.Second}} {
		loopback.Virtual(t, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			m, err := mapcodec.Decode(f.wireMap())
			if err != nil {
				t.Fatal(err)
			}
			d := new(delayingDialer)
			d.signsLeft.Store(test.signs)
			_, err = f.client(Options{Dialer: d, Maps: fixedMap{m}}).Get(contextWithTimeout(t, test.timeout), "k")
			if !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrBusy) != (test.signs > 0) {
				t.Errorf("%s: got %v, want DeadlineExceeded, with ErrBusy only after a sign of life", test.name, err)
			}
		})
	}
}
