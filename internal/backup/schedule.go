package backup

import (
	"cmp"
	"context"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// sliceScheduler makes each group receive one slice at a time, in shard order. The nodes then write sorted data to
// their disks. With concurrent slices, compactions would have to rewrite most of it.
type sliceScheduler struct {
	// groups has the target group of each slice.
	groups []raft.GroupID
	// semaphores has a channel for each group, which is full while a slice is being written to it.
	semaphores map[raft.GroupID]chan struct{}
}

// newSliceScheduler returns a scheduler, given the target group of each slice.
func newSliceScheduler(groups []raft.GroupID) *sliceScheduler {
	t := &sliceScheduler{groups: groups, semaphores: make(map[raft.GroupID]chan struct{})}
	for _, id := range groups {
		t.semaphores[id] = make(chan struct{}, 1)
	}
	return t
}

// order returns all slices, interleaved so that neighbors belong to different groups where possible.
func (t *sliceScheduler) order() []int {
	order := make([]int, len(t.groups))
	positionInGroup := make([]int, len(t.groups))
	slicesSeen := make(map[raft.GroupID]int)
	for i, id := range t.groups {
		order[i] = i
		positionInGroup[i] = slicesSeen[id]
		slicesSeen[id]++
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(positionInGroup[a], positionInGroup[b]) })
	return order
}

// writersMax returns how many slices can be written at the same time.
func (t *sliceScheduler) writersMax() int { return min(len(t.semaphores), SlicesAtOnce) }

// acquire waits until the slice's group is free. The caller must call release when it has written the slice.
func (t *sliceScheduler) acquire(ctx context.Context, slice int) (release func(), err error) {
	busy := t.semaphores[t.groups[slice]]
	select {
	case busy <- struct{}{}:
		return func() { <-busy }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
