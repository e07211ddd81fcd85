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
	// Slices 0 to 2 go to group 2, slices 3 and 4 to group 3, and slice 5 to group 4.
	scheduler := newSliceScheduler([]raft.GroupID{2, 2, 2, 3, 3, 4})
	if got, want := scheduler.order(), []int{0, 3, 5, 1, 4, 2}; !slices.Equal(got, want) {
		t.Errorf("the order of the slices is %v, want %v", got, want)
	}
	ctx, cancel := context.WithCancel(t.Context())
	end, err := scheduler.acquire(ctx, 0)
	if err != nil {
		t.Fatal(err)
	}
	if endOther, err := scheduler.acquire(ctx, 3); err != nil {
		t.Errorf("another group has to wait: %v", err)
	} else {
		endOther()
	}
	result := make(chan error)
	go func() {
		_, err := scheduler.acquire(ctx, 1)
		result <- err
	}()
	cancel()
	if err := <-result; !errors.Is(err, context.Canceled) {
		t.Errorf("two slices of a group are written at the same time (%v)", err)
	}
	end()
	if _, err := scheduler.acquire(t.Context(), 1); err != nil {
		t.Error(err)
	}
}
