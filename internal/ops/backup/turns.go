package backup

import (
	"cmp"
	"context"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// turns lets each group of the cluster write one slice after the other, in the order of its shards. What the nodes write to
// their disks is then in order already. With several slices at once, they would write most of it again to sort it.
type turns struct {
	groups []raft.GroupID // of the slices
	busy   map[raft.GroupID]chan struct{}
}

// newTurns has the group of each slice.
func newTurns(groups []raft.GroupID) *turns {
	t := &turns{groups: groups, busy: make(map[raft.GroupID]chan struct{})}
	for _, id := range groups {
		t.busy[id] = make(chan struct{}, 1)
	}
	return t
}

// order returns all slices so that those next to each other are of different groups, if possible.
func (t *turns) order() []int {
	order, place, before := make([]int, len(t.groups)), make([]int, len(t.groups)), make(map[raft.GroupID]int)
	for i, id := range t.groups {
		order[i], place[i] = i, before[id]
		before[id]++
	}
	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(place[a], place[b]) })
	return order
}

// acquire waits until it is the turn of a slice. Then end must be called.
func (t *turns) acquire(ctx context.Context, slice int) (end func(), err error) {
	busy := t.busy[t.groups[slice]]
	select {
	case busy <- struct{}{}:
		return func() { <-busy }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
