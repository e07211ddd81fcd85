package load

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

// deleter answers after a while, or never.
type deleter struct {
	after   time.Duration // 0: a second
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
		time.AfterFunc(cmp.Or(d.after, time.Second), func() { done(nil, d.fail) })
	}
}

// TestWhatWasWrittenIsDeleted: each key that was written, and no other. What cannot be deleted in
// time is counted.
func TestWhatWasWrittenIsDeleted(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const keys = 1000
		w := NewWritten(keys)
		store := w.Through(&deleter{})
		for key := 0; key < keys; key += 3 {
			store.Submit(&flotillav1.Request{Ops: []*flotillav1.Op{getOp(key + 1), putOp(key, nil)}}, nil)
		}
		const written = 334
		if n := w.Count(); n != written {
			t.Errorf("%d keys were written, want %d", n, written)
		}
		d := &deleter{deleted: make(map[string]bool)}
		if left, err := w.Delete(t.Context(), d, "one more"); left != 0 || err != nil || len(d.deleted) != written+1 {
			t.Errorf("%d keys deleted, %d left: %v", len(d.deleted), left, err)
		}
		for key := range keys {
			if d.deleted[fmt.Sprintf("bench-%08d", key)] != (key%3 == 0) {
				t.Errorf("key %d is deleted: %v", key, key%3 != 0)
			}
		}
		refused := errors.New("refused")
		if left, err := w.Delete(t.Context(), &deleter{fail: refused, deleted: make(map[string]bool)}); left != written || !errors.Is(err, refused) {
			t.Errorf("a store that refuses: %d left, %v", left, err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), idleMax/2)
		defer cancel()
		if left, err := w.Delete(ctx, &deleter{hangs: true}); left != written || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("a store that does not answer: %d left, %v", left, err)
		}
		if left, err := w.Delete(t.Context(), &deleter{hangs: true}); left != written || !errors.Is(err, errIdle) {
			t.Errorf("a store that never answers: %d left, %v", left, err)
		}
		if left, err := w.Delete(t.Context(), &deleter{after: idleMax - time.Second, deleted: make(map[string]bool)}); left != 0 || err != nil {
			t.Errorf("a slow store: %d left, %v", left, err)
		}
	})
}
