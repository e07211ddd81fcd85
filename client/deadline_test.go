package client

import (
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// TestALargeValueGetsTheSameTimeOnEveryPath checks that Put, Batch and Submit all extend the timeout of an attempt by
// the size of its request.
func TestALargeValueGetsTheSameTimeOnEveryPath(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		var last time.Duration
		f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
			if len(q.Ops) > 0 {
				last = time.Duration(q.TimeoutMs) * time.Millisecond
			}
			return nil, false
		}
		c := f.client(Options{})
		timeoutOf := func(_ any, err error) (timeout time.Duration) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
			f.change(func() { timeout = last })
			return timeout
		}
		value := make([]byte, ValueBytesMax)
		want := timeoutOf(c.Put(t.Context(), "k", nil)) + limits.ExtraTime(len(value))
		put := timeoutOf(c.Put(t.Context(), "k", value))
		batch := timeoutOf(c.Batch(t.Context(), PutOp("k", value)))
		done := make(chan error, 1)
		c.Submit(writeRequest(putOp("k", value, nil)), func(_ *flotillav1.Response, err error) { done <- err })
		submit := timeoutOf(nil, <-done)
		if put != want || batch != want || submit != want {
			t.Errorf("the attempts of Put, Batch and Submit got %v, %v and %v, want %v", put, batch, submit, want)
		}
	})
}
