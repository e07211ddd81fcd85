package pace

import (
	"context"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/raft"
)

// Stage is a kind of work that a copy of a shard or of a replica causes at a node.
type Stage int

// Each stage has its own floor, so a node that takes part in several stages keeps the minimum rate in each.
const (
	// NotACopy is all other background work. It has no floor of its own.
	NotACopy Stage = iota
	// Checking is the reading of data for a digest or a comparison, before or after it is copied.
	Checking
	// SendingShard is the work of a move at the source's leader.
	SendingShard
	// StoringShard is the work of a move at the target's leader and its followers.
	StoringShard
	// SendingReplica is the work of a snapshot at its sender and its receiver.
	SendingReplica
	stageCount
)

// floorCredit is how much unused time a floor saves up. The floors matter on a busy machine, whose timers fire late.
const floorCredit = 100 * time.Millisecond

// copyFloors lets the steps of copies go on at a minimum rate, however low the budget is. It is pure. The zero value has
// no minimum.
type copyFloors struct {
	bytesPerSecond int64
	// freeAt is when each stage's floor has covered all of its work so far.
	freeAt [stageCount]time.Time
}

// rate returns the floor of a stage, or 0 if it has none. All stages of a move get the rate of the most costly one, so
// that the others do not delay it.
func (f *copyFloors) rate(stage Stage) Rate {
	switch stage {
	case NotACopy:
		return 0
	case SendingReplica:
		return Rate(Stream(1)) * Rate(f.bytesPerSecond)
	}
	return Rate(Write(1)) * Rate(f.bytesPerSecond)
}

// spend books work, and returns how long it must wait at most.
func (f *copyFloors) spend(now time.Time, stage Stage, cost Cost) time.Duration {
	rate := f.rate(stage)
	if rate == 0 {
		return waitMax
	}
	wait := min(max(f.freeAt[stage].Sub(now), -floorCredit), waitMax)
	f.freeAt[stage] = now.Add(wait + rate.timeFor(cost))
	return max(wait, 0)
}

// Copies paces the copies of shards and replicas. It is apart from Pacer, whose methods are part of the public API.
type Copies struct{ pacer *Pacer }

// CopiesOf returns the view of a pacer for copies. If p is nil, nothing is paced, and SetMinRate must not be called.
func CopiesOf(p *Pacer) Copies { return Copies{pacer: p} }

// SetMinRate sets the bytes a second below which copies do not pause, including running ones. 0 means that only
// Floor applies.
func (c Copies) SetMinRate(bytesPerSecond int64) {
	c.pacer.mu.Lock()
	defer c.pacer.mu.Unlock()
	if bytesPerSecond = min(max(bytesPerSecond, 0), int64(rateMax)); bytesPerSecond != c.pacer.budget.floors.bytesPerSecond {
		c.pacer.budget.floors = copyFloors{bytesPerSecond: bytesPerSecond}
	}
}

// Spend is Pacer.Spend for a step of a copy.
func (c Copies) Spend(ctx context.Context, stage Stage, cost Cost, others ...raft.NodeID) error {
	return tick.Sleep(ctx, c.pacer.book(stage, cost, others))
}

// NewScan is Pacer.NewScan for the stage Checking of a copy.
func (c Copies) NewScan(ctx context.Context) *Scan {
	return &Scan{pacer: c.pacer, ctx: ctx, stage: Checking}
}

// Limit is Pacer.Limit for a stage of copies.
func (c Copies) Limit(stage Stage, others ...raft.NodeID) Rate {
	if c.pacer == nil {
		return 0
	}
	now := c.pacer.lock()
	defer c.pacer.mu.Unlock()
	if limit := c.pacer.budget.lowestLimit(now, others); limit > 0 {
		return max(limit, c.pacer.budget.floors.rate(stage))
	}
	return 0
}

// IsRaised reports whether the rate of SetMinRate lets a stage of copies run faster than other work.
func (c Copies) IsRaised(stage Stage, others ...raft.NodeID) bool {
	if c.pacer == nil {
		return false
	}
	now := c.pacer.lock()
	defer c.pacer.mu.Unlock()
	limit := c.pacer.budget.lowestLimit(now, others)
	return limit > 0 && c.pacer.budget.floors.rate(stage) > limit
}

// IsBelowMinRate reports whether a stage of copies has recently been slower than the rate of SetMinRate.
func (c Copies) IsBelowMinRate(stage Stage) bool {
	if c.pacer == nil {
		return false
	}
	now := c.pacer.lock()
	defer c.pacer.mu.Unlock()
	return c.pacer.budget.floors.rate(stage) > 0 && c.pacer.budget.floors.freeAt[stage].Before(now)
}
