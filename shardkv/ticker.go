package shardkv

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/wakeup"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
)

// ticker sends periodic ticks to the leader.Group of each group that has waiting requests or open transactions.
type ticker struct {
	mu     sync.Mutex // mu guards the fields below.
	groups map[raft.GroupID]*group
	// urgent holds the groups that need a tick at once.
	urgent map[raft.GroupID]*group
	// nextTickAt is when all groups get their next tick.
	nextTickAt time.Time
	// wake signals that there is an urgent group.
	wake chan struct{}
}

func newTicker() *ticker {
	return &ticker{groups: map[raft.GroupID]*group{}, urgent: map[raft.GroupID]*group{}, wake: make(chan struct{}, 1)}
}

// add registers a group for ticks for as long as it is busy. The group gets a tick at once if
// urgent is true, or if it was not registered yet.
func (d *ticker) add(g *group, urgent bool) {
	d.mu.Lock()
	urgent = urgent || d.groups[g.id] != g
	d.groups[g.id] = g
	if urgent {
		d.urgent[g.id] = g
	}
	d.mu.Unlock()
	if urgent {
		wakeup.Send(d.wake)
	}
}

func (d *ticker) forget(g *group) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.groups[g.id] == g {
		delete(d.groups, g.id)
		delete(d.urgent, g.id)
	}
}

// next returns the groups to tick now, in ascending order. It drops the groups that have
// become idle. hasGroups is true if any group remains registered.
func (d *ticker) next(now time.Time) (groups []*group, hasGroups bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	due := d.urgent
	if !now.Before(d.nextTickAt) {
		d.nextTickAt = now.Add(leader.TickInterval)
		maps.DeleteFunc(d.groups, func(_ raft.GroupID, g *group) bool { return !g.isBusy.Load() })
		due = d.groups
	}
	groups = slices.SortedFunc(maps.Values(due), func(a, b *group) int { return cmp.Compare(a.id, b.id) })
	clear(d.urgent)
	return groups, len(d.groups) > 0
}

// run ticks the groups until ctx ends.
func (d *ticker) run(ctx context.Context) {
	timer := time.NewTimer(leader.TickInterval)
	defer timer.Stop()
	for {
		if d.tick(time.Now()) {
			timer.Reset(leader.TickInterval)
		} else {
			timer.Stop()
		}
		select {
		case <-ctx.Done():
			return
		case <-d.wake:
		case <-timer.C:
		}
	}
}

// tick ticks the groups that are due. It returns false if no group needs further ticks.
func (d *ticker) tick(now time.Time) (hasGroups bool) {
	groups, hasGroups := d.next(now)
	for _, g := range groups {
		if s := g.server; s.host.Load() != nil && s.ctx.Err() == nil {
			g.step(leader.Tick{})
		}
	}
	return hasGroups
}
