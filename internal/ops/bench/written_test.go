package bench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
)

// deleter is a Store that responds to deletions after a delay, or never if hangs is set.
type deleter struct {
	// delay is the time until a response. Zero means a second.
	delay   time.Duration
	hangs   bool
	fail    error
	deleted map[string]bool
}

func (d *deleter) Submit(r *flotillav1.Request, done func(*flotillav1.Response, error)) {
	if del := r.GetOps()[0].GetDelete(); del != nil {
		if d.hangs {
			return
		}
		d.deleted[string(del.GetKey())] = true
		time.AfterFunc(cmp.Or(d.delay, time.Second), func() { done(nil, d.fail) })
	}
}

// TestWhatWasWrittenIsDeleted checks that Delete deletes exactly the written keys, and counts those that it cannot
// delete in time.
func TestWhatWasWrittenIsDeleted(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const keys = 1000
		w := NewWrittenKeys(keys)
		store := w.Wrap(&deleter{})
		for key := 0; key < keys; key += 3 {
			store.Submit(&flotillav1.Request{Ops: []*flotillav1.Op{getOp(keyName(key + 1)), putOp(keyName(key), nil)}}, nil)
		}
		const written = 334
		if n := w.Count(); n != written {
			t.Errorf("%d keys were written, want %d", n, written)
		}
		d := &deleter{deleted: make(map[string]bool)}
		if left, err := w.Delete(t.Context(), d, "one more"); left != 0 || err != nil || len(d.deleted) != written+1 {
			t.Errorf("got %d deleted, %d left, %v; want all keys deleted", len(d.deleted), left, err)
		}
		for key := range keys {
			if d.deleted[fmt.Sprintf("bench-%08d", key)] != (key%3 == 0) {
				t.Errorf("key %d: got deleted = %v, want the opposite", key, key%3 != 0)
			}
		}
		refused := errors.New("refused")
		if left, err := w.Delete(t.Context(), &deleter{fail: refused, deleted: make(map[string]bool)}); left != written || !errors.Is(err, refused) {
			t.Errorf("a store that refuses: got %d left, %v; want all keys left and its error", left, err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), idleMax/2)
		defer cancel()
		if left, err := w.Delete(ctx, &deleter{hangs: true}); left != written || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a store that hangs until the deadline: got %d left, %v; want all keys left and a timeout", left, err)
		}
		if left, err := w.Delete(t.Context(), &deleter{hangs: true}); left != written || !errors.Is(err, errIdle) {
			t.Errorf("a store that hangs forever: got %d left, %v; want all keys left and errIdle", left, err)
		}
		if left, err := w.Delete(t.Context(), &deleter{delay: idleMax - time.Second, deleted: make(map[string]bool)}); left != 0 || err != nil {
			t.Errorf("a slow store: got %d left, %v; want all keys deleted", left, err)
		}
	})
}
