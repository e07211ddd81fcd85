package repair

import (
	"errors"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

const (
	// patchTries is the number of failed patches after which a replica accepts a snapshot. A halted replica accepts a
	// snapshot at once.
	patchTries = 3
	// The pause after a failed patch doubles from patchPause to patchPauseMax.
	patchPause    = 200 * time.Millisecond
	patchPauseMax = time.Minute
	// The pause is extended by patchPauseFactor times the duration of the failed attempt, because the replica applies
	// nothing during an attempt.
	patchPauseFactor = 4
	// witnessPause is the pause between attempts that wait for a witness: a third replica that confirms the records.
	witnessPause = 500 * time.Millisecond
	// leaderPatchDelay gives a damaged leader time to transfer its leadership first, because patching a leader delays
	// all requests.
	leaderPatchDelay = time.Second
)

// repairHold is how long a damaged follower stops applying after it was offered a snapshot. The leader offers the next
// snapshot within this time, unless the leader has turned out to be damaged too.
const repairHold = 3 * time.Second

// DiskFullBackoff is how long a damaged replica refuses snapshots after one did not fit on the disk next to the old
// state. Each attempt fills the disk, which harms the node's other groups.
const DiskFullBackoff = 15 * time.Minute

// Condition describes what a replica is doing.
type Condition struct {
	// Damage is the damage that the core has been told of.
	Damage raft.Damage
	// IsLeader is true if the replica leads, and KnowsLeader if it knows who does.
	IsLeader    bool
	KnowsLeader bool
	// IsInstalling is true while a snapshot is being received.
	IsInstalling bool
	// IsSuspended is true if the data is intact, but the state machine cannot continue.
	IsSuspended bool
}

// State describes the damage in a replica's state. It takes longer to find out than the replica's Condition.
type State struct {
	// CanFetch is true if the host is able to read from other replicas.
	CanFetch bool
	// IsDifferent is true if the state is marked as different from the majority.
	IsDifferent bool
	// AppliedUnreadable is true if the replica does not know at which index its state is.
	AppliedUnreadable bool
	// HasUnreadableRanges is true if the state has damage whose ranges are known.
	HasUnreadableRanges bool
	// HasHalted is true if applying has stopped at damage.
	HasHalted bool
	// IsDamaged is true if the state is marked as damaged.
	IsDamaged bool
}

// canPatch reports whether a patch could repair the replica. That is so if it has known unreadable ranges, or if it is
// halted although its damage is gone. In the second case, the patch only resumes applying.
func (s State) canPatch() bool {
	if !s.CanFetch || s.IsDifferent || s.AppliedUnreadable {
		return false
	}
	needsOnlyResuming := s.HasHalted && !s.IsDamaged
	return s.HasUnreadableRanges || needsOnlyResuming
}

// Schedule decides when a damaged replica tries a patch, which fetches only its unreadable key ranges from other replicas,
// and when it accepts a whole snapshot instead. A damaged replica keeps applying entries until one needs the damaged data;
// then it is halted. It also holds entries back while it expects a snapshot. The zero value is the schedule of an undamaged
// replica.
type Schedule struct {
	// since is when the replica learned of its damage.
	since time.Time
	patch patchAttempts
	// holdUntil is when the replica applies entries again, unless a snapshot is arriving.
	holdUntil time.Time
	// backoffUntil is the end of DiskFullBackoff.
	backoffUntil time.Time
}

// patchAttempts tracks the attempts to patch one replica. A patch never runs while a snapshot is being received.
type patchAttempts struct {
	running   bool
	failures  int
	notBefore time.Time
	// acceptDamage is true if the next attempt accepts the damage instead of fetching records.
	acceptDamage bool
	// recoveredAt is the last index of the log when acceptDamage was set.
	recoveredAt raft.Index
}

// Damaged records that an undamaged replica has learned of damage.
func (s *Schedule) Damaged(now time.Time) { s.since = now }

// Halted records that the replica has halted. It then tries a patch at once, while the other replicas may still be at
// the same index.
func (s *Schedule) Halted() { s.patch.notBefore = time.Time{} }

// Recovered records that the group was recovered from this replica alone, when its log ended at lastIndex. The next
// attempt is due at once, and accepts the damage.
func (s *Schedule) Recovered(lastIndex raft.Index) {
	s.patch.acceptDamage = true
	s.patch.recoveredAt = lastIndex
	s.patch.notBefore = time.Time{}
}

// Repaired records that the damage is gone, and returns the time since the replica learned of it.
func (s *Schedule) Repaired(now time.Time) (took time.Duration) {
	s.holdUntil = time.Time{}
	s.backoffUntil = time.Time{}
	s.patch = patchAttempts{running: s.patch.running}
	return now.Sub(s.since)
}

// PatchIsDue reports whether the replica should try a patch now, provided that PatchMayHelp.
func (s *Schedule) PatchIsDue(now time.Time, c Condition) bool {
	switch {
	case s.patch.running, now.Before(s.patch.notBefore):
		return false
	case c.IsSuspended:
		return false
	case c.IsInstalling, now.Before(s.holdUntil):
		return false
	case c.IsLeader && now.Sub(s.since) < leaderPatchDelay:
		return false
	}
	return c.Damage != raft.Whole && c.KnowsLeader
}

// PatchMayHelp reports whether an attempt could repair this state.
func (s *Schedule) PatchMayHelp(state State) bool { return s.patch.acceptDamage || state.canPatch() }

// Attempt says what an attempt to patch a replica does.
type Attempt struct {
	// WaitsForWitness is true if the patch should wait for an absent replica to confirm the records. It is false once
	// the replica has been damaged for WitnessTimeout.
	WaitsForWitness bool
	// AcceptsDamage is true if the attempt fetches nothing, because the replica is the survivor of a recovery. The log
	// ended at RecoveredAt then.
	AcceptsDamage bool
	RecoveredAt   raft.Index
}

// BeginPatch records the start of an attempt that is due. The caller must then call EndPatch.
func (s *Schedule) BeginPatch(now time.Time) Attempt {
	attempt := Attempt{
		WaitsForWitness: now.Sub(s.since) < WitnessTimeout,
		AcceptsDamage:   s.patch.acceptDamage,
		RecoveredAt:     s.patch.recoveredAt,
	}
	s.patch.running = true
	s.patch.acceptDamage = false
	return attempt
}

// EndPatch records the result and the duration of an attempt, and reports whether it counts as a failure.
func (s *Schedule) EndPatch(now time.Time, took time.Duration, err error) (hasFailed bool) {
	p := &s.patch
	p.running = false
	switch {
	case err == nil:
	case errors.Is(err, ErrAwaitsWitness):
		// Do not count this as a failure. A snapshot would have to wait for the same absent replica.
		p.notBefore = now.Add(witnessPause + patchPauseFactor*took)
	default:
		pause := min(patchPause<<min(p.failures, 16), patchPauseMax)
		p.notBefore = now.Add(pause + patchPauseFactor*took)
		p.failures++
		hasFailed = true
	}
	if errors.Is(err, statestore.ErrNoRoom) {
		p.notBefore = now.Add(patchPauseMax)
	}
	return hasFailed
}

// PrefersPatch reports whether the replica refuses a snapshot, because a patch is much cheaper.
func (s *Schedule) PrefersPatch(c Condition, state State) bool {
	if s.patch.running {
		return true
	}
	return c.Damage == raft.Unreadable && s.patch.failures < patchTries && state.canPatch()
}

// AwaitsRoom reports whether the replica refuses a snapshot, because the last one did not fit on the disk.
func (s *Schedule) AwaitsRoom(now time.Time) bool { return now.Before(s.backoffUntil) }

// SnapshotOffered records that the damaged replica was offered a snapshot. It then stops applying for a while.
func (s *Schedule) SnapshotOffered(now time.Time) { s.holdUntil = now.Add(repairHold) }

// HoldsEntries reports whether the replica applies nothing, because it expects or receives a snapshot.
func (s *Schedule) HoldsEntries(now time.Time, c Condition) bool {
	return c.Damage != raft.Whole && (c.IsInstalling || now.Before(s.holdUntil))
}

// SnapshotEnded records the result of receiving a snapshot, and the damage that the replica has afterwards.
func (s *Schedule) SnapshotEnded(now time.Time, damage raft.Damage, err error) {
	// Resume applying, so that the replica makes progress even if repairs keep failing.
	s.holdUntil = time.Time{}
	if errors.Is(err, statestore.ErrNoRoom) && damage != raft.Whole {
		s.backoffUntil = now.Add(DiskFullBackoff)
	}
}
