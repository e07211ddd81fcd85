package client

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// TestALargeValueGetsTheSameTimeOnEveryPath checks that Put, Batch and Submit all extend the timeout of an attempt by
// the size of its request.
func TestALargeValueGetsTheSameTimeOnEveryPath(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		var lastTimeout time.Duration
		f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
			if len(q.Ops) > 0 {
				lastTimeout = time.Duration(q.TimeoutMs) * time.Millisecond
			}
			return nil, false
		}
		c := f.client(Options{})
		timeoutOf := func(_ any, err error) (timeout time.Duration) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
			f.withLock(func() { timeout = lastTimeout })
			return timeout
		}
		value := make([]byte, ValueBytesMax)
		want := timeoutOf(c.Put(t.Context(), "k", nil)) + limits.ExtraTime(len(value))
		putTimeout := timeoutOf(c.Put(t.Context(), "k", value))
		batchTimeout := timeoutOf(c.Batch(t.Context(), PutOp("k", value)))
		done := make(chan error, 1)
		c.Submit(writeRequest(PutOp("k", value).wire), func(_ *flotillav1.Response, err error) { done <- err })
		submitTimeout := timeoutOf(nil, <-done)
		if putTimeout != want || batchTimeout != want || submitTimeout != want {
			t.Errorf("the attempts of Put, Batch and Submit got %v, %v and %v, want %v", putTimeout, batchTimeout, submitTimeout, want)
		}
	})
}
