package shardkv

import (
	"math"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// TestAGroupIsRarelyCheckedBeforeWorkIsDue checks that a group is checked when something is due, rarely
// before, and never if nothing will be due.
func TestAGroupIsRarelyCheckedBeforeWorkIsDue(t *testing.T) {
	var schedule dueSchedule
	start := time.Unix(1000, 0)
	groups := make([]*group, 3)
	// These are the due times of the three groups. 0 means that nothing is due.
	for i, due := range []time.Duration{time.Minute, 250 * time.Millisecond, 0} {
		g := &group{id: raft.GroupID(9 - i), machine: newStateMachine(raft.GroupID(9 - i))}
		if due > 0 {
			g.machine.nextDue.Store(start.Add(due).UnixMilli())
		}
		groups[i] = g
		schedule.add(g)
	}
	checks, handledAfter := make(map[*group]int), make(map[*group]time.Duration)
	for now := start; now.Before(start.Add(2 * time.Minute)); now = now.Add(dueCheckInterval) {
		due := schedule.takeDue(now, func(g *group) time.Duration { return nextCheckDelay(g.machine.NextDue(), now.UnixMilli()) })
		if !slices.IsSortedFunc(due, func(a, b *group) int { return int(a.id) - int(b.id) }) {
			t.Fatal("the groups are not in the order of their IDs")
		}
		for _, g := range due {
			checks[g]++
			if g.machine.NextDue() <= now.UnixMilli() {
				handledAfter[g] = now.Sub(start)
				g.machine.nextDue.Store(math.MaxInt64)
			}
		}
	}
	if delay := handledAfter[groups[0]]; delay != time.Minute || checks[groups[0]] > 20 {
		t.Errorf("work that was due after a minute was handled after %v and %d checks, want a minute and at most 20", delay, checks[groups[0]])
	}
	if delay := handledAfter[groups[1]]; delay != 300*time.Millisecond {
		t.Errorf("work that was due after 250 ms was handled after %v, want 300 ms", delay)
	}
	if checks[groups[2]] != 0 || len(schedule.nextCheck) != 0 {
		t.Errorf("the group with nothing due was checked %d times, and %d groups are left, want 0 and 0", checks[groups[2]], len(schedule.nextCheck))
	}
}
