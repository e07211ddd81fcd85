package pace

import (
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// Stage is a kind of work that a copy of a shard or of a replica causes at a node. Such work normally slows down for
// clients. With the setting copy-min-rate, an operator gives it a minimum rate, which this file calls a floor.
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

// ParkedSnapshotsMax is how many paused snapshot transfers a multiraft.Host keeps open, in addition to the running ones. Its
// transport must allow that many more.
const ParkedSnapshotsMax = 8

// floorCredit is how much unused time a floor saves up. The floors matter on a busy machine, whose timers fire late.
const floorCredit = 100 * time.Millisecond

// copyFloors lets the steps of copies go on at a minimum rate, however low the budget (the node's rate for all background
// work) is. It reads no clock. The zero value has no minimum.
type copyFloors struct {
	bytesPerSecond int64
	// freeAt is when each stage's work so far would end at the rate of its floor.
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

// SetMinRate sets the bytes a second below which copies do not pause, including running ones. 0 means that only
// Floor applies. p must not be nil.
func (p *Pacer) SetMinRate(bytesPerSecond int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if bytesPerSecond = min(max(bytesPerSecond, 0), int64(rateMax)); bytesPerSecond != p.budget.floors.bytesPerSecond {
		p.budget.floors = copyFloors{bytesPerSecond: bytesPerSecond}
	}
}

// IsRaised reports whether the rate of SetMinRate lets a stage of copies run faster than other work.
func (p *Pacer) IsRaised(stage Stage, others ...raft.NodeID) bool {
	if p == nil {
		return false
	}
	now := p.lock()
	defer p.mu.Unlock()
	limit := p.budget.lowestLimit(now, others)
	return limit > 0 && p.budget.floors.rate(stage) > limit
}

// IsBelowMinRate reports whether a stage of copies has recently been slower than the rate of SetMinRate.
func (p *Pacer) IsBelowMinRate(stage Stage) bool {
	if p == nil {
		return false
	}
	now := p.lock()
	defer p.mu.Unlock()
	return p.budget.floors.rate(stage) > 0 && p.budget.floors.freeAt[stage].Before(now)
}
