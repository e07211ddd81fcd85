package backup

import (
	"context"
	"errors"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/raft"
)

// TestGroupsTakeTurns checks that the slices of one group are written in order, and those of different groups
// concurrently.
func TestGroupsTakeTurns(t *testing.T) {
	turns := newSliceScheduler([]raft.GroupID{2, 2, 2, 3, 3, 4})
	if got, want := turns.order(), []int{0, 3, 5, 1, 4, 2}; !slices.Equal(got, want) {
		t.Errorf("%v, want %v", got, want)
	}
	ctx, cancel := context.WithCancel(t.Context())
	end, err := turns.acquire(ctx, 0)
	if err != nil {
		t.Fatal(err)
	}
	if endOther, err := turns.acquire(ctx, 3); err != nil {
		t.Errorf("another group has to wait: %v", err)
	} else {
		endOther()
	}
	waited := make(chan error)
	go func() {
		_, err := turns.acquire(ctx, 1)
		waited <- err
	}()
	cancel()
	if err := <-waited; !errors.Is(err, context.Canceled) {
		t.Errorf("two slices of a group are written at the same time (%v)", err)
	}
	end()
	if _, err := turns.acquire(t.Context(), 1); err != nil {
		t.Error(err)
	}
}
