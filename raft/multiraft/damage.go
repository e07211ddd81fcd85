package multiraft

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft/internal/repair"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// This file handles a replica with damaged data, which halts (stops applying) if the state machine meets the damage. The
// repair is a patch, which fetches only the unreadable key ranges from other replicas, or else a whole snapshot.

// Repair describes the completed repair of a damaged replica.
type Repair struct {
	Key raft.ReplicaKey
	// Snapshot is true if the whole state was replaced, and false if only the unreadable ranges were.
	Snapshot bool
	// Took is the time from when this process learned of the damage until the repair.
	Took time.Duration
}

// repairState holds the state for repairing a replica or one of its followers.
type repairState struct {
	// schedule says when the replica tries a patch or accepts a snapshot. Only the worker uses it.
	schedule repair.Schedule
	// offers has an element for each follower that waits for a snapshot. Only the worker uses it.
	offers repair.Offers
	// snapshotsWanted maps the index of a checkpoint to the channel of a sender that waits for the snapshot there.
	// Whoever deletes an element owns it.
	snapshotsWanted sync.Map
	// lost holds the unreadable ranges that no member could supply. Host.Lost returns them.
	lost atomic.Pointer[[]statestore.KeyRange]
	// haltErr is the error with which the state machine has last failed.
	haltErr atomic.Pointer[error]
	// suspended is true if the core was told that the replica is halted, and the reason is a suspended state machine
	// (see suspend.go) rather than damaged data. Only the worker uses it.
	suspended bool
	// stalled is true while the replica applies no entries.
	stalled atomic.Bool
	// logFull is true if the log is larger than Limits.HaltedLogBytes.
	logFull atomic.Bool
}

// Damaged must be called when the state store has marked a replica as damaged; see statestore.Options.OnDamage. It does
// not block.
func (h *Host) Damaged(key raft.ReplicaKey) {
	w := h.workerOf(key.Group)
	w.inbox.call(func() {
		if r := w.groups[key.Group]; r != nil {
			r.updateDamage()
		}
	})
}

// halt stops applying after the state machine has failed with err. It returns false if the whole host has to stop.
// Only the owner of the state machine may call it.
func (r *replica) halt(err error) bool {
	switch {
	case r.spec.Isolated && errors.Is(err, ErrSuspend):
		r.suspension.reason.Store(&err)
	case !r.spec.HaltOnDamage:
		return false
	case !r.state.Different() && !r.state.Contain(err):
		return false
	}
	r.repair.haltErr.Store(&err)
	r.apply.halt()
	r.worker.h.Damaged(r.key)
	return true
}

// updateDamage reports the current damage of the state to the core. If the replica is frozen because a snapshot is
// replacing its state, the method unfreeze does this afterwards.
func (r *replica) updateDamage() {
	if r.phase == running && r.state.Different() {
		r.apply.halt()
	}
	damage := raft.Whole
	halted := r.apply.hasHalted()
	suspendErr := r.suspension.err()
	switch {
	case halted, suspendErr != nil:
		damage = raft.Halted
	case r.state.Damaged():
		damage = raft.Unreadable
	}
	if r.phase != running || damage == r.core.Damage() {
		return
	}
	h := r.worker.h
	log := h.log.With("group", r.key.Group, "replica", r.key.Replica, "applied", r.apply.appliedIndex())
	switch {
	case suspendErr != nil:
		log.Error("replica is suspended and applies nothing", "err", suspendErr)
	case damage == raft.Whole && r.repair.suspended:
		log.Warn("suspended replica continues")
	case damage == raft.Whole:
		log.Info("damaged replica has been repaired")
		r.finishRepair()
	case damage == raft.Unreadable:
		log.Warn("replica is damaged and waits for a repair")
	default:
		log.Warn("replica is damaged and applies nothing until it is repaired")
		r.repair.schedule.Halted()
	}
	if r.core.Damage() == raft.Whole {
		r.repair.schedule.Damaged(h.now())
	}
	r.repair.suspended = suspendErr != nil
	r.core.SetDamage(damage)
	if observer, ok := r.machine.(DamageObserver); ok {
		observer.SetDamage(damage)
	}
	r.advanceRepair()
	r.worker.touch(r)
}

// finishRepair resets the repair state and calls Options.OnRepair.
func (r *replica) finishRepair() {
	h := r.worker.h
	took := r.repair.schedule.Repaired(h.now())
	r.repair.lost.Store(nil)
	r.repair.haltErr.Store(nil)
	if h.opts.OnRepair != nil {
		h.opts.OnRepair(Repair{Key: r.key, Snapshot: r.installing, Took: took})
	}
}

// holdForRepair makes a damaged replica stop applying when it is offered a snapshot. Under load, that snapshot is
// already older than the replica's state, and so cannot be installed. The pause lets the next snapshot catch up with
// the state. The replica does not pause before an offer, because the group may have no undamaged replica to make one.
func (r *replica) holdForRepair() {
	if r.phase == running && r.core.Damage() != raft.Whole {
		r.repair.schedule.SnapshotOffered(r.worker.now)
		r.advanceRepair()
		r.worker.touch(r)
	}
}

// advanceRepair hands over leadership, starts a patch and fails waiting requests, as far as the damage requires. It
// runs on each tick of a damaged replica, and whenever the damage changes.
func (r *replica) advanceRepair() {
	h := r.worker.h
	r.core.HoldEntries(r.repair.schedule.HoldsEntries(r.worker.now, r.condition()))
	r.repair.stalled.Store(!r.core.Applies())
	r.handOverDamaged()
	r.startPatch()
	if !r.core.Applies() {
		waiters, reads := r.outcomes.drain()
		h.failWaiters(waiters, ErrUnknown)
		h.answerReads(reads, 0, r.stalledError())
	}
}

// stalledError returns the error for requests to a replica that is not applying entries.
func (r *replica) stalledError() error {
	if r.core.Role() != raft.Leader {
		return r.notLeader()
	}
	return fmt.Errorf("group %d: %w", r.key.Group, ErrDamaged)
}

// refuseIfStalled fails the queued requests if the replica is not applying entries, so that their callers try another
// replica.
func (r *replica) refuseIfStalled() {
	if r.core.Applies() {
		return
	}
	reads := r.queuedReads
	r.queuedReads = nil
	r.worker.h.answerReads(reads, 0, r.stalledError())
	r.refuseQueued(r.stalledError())
}

// handOverDamaged transfers the leadership to a voter with less damage, if there is one. A transfer blocks proposals,
// so a failed one is retried only after two election timeouts.
func (r *replica) handOverDamaged() {
	if r.core.Role() != raft.Leader || r.worker.now.Sub(r.transferredAt) < 2*r.worker.h.opts.Timing.Election {
		return
	}
	to := r.successorAmong(func(p raft.ProgressStatus) bool { return p.Damage < r.core.Damage() && p.State == raft.Replicate })
	if to != 0 {
		_ = r.transfer(to) // A later tick tries again.
	}
}

// limitHaltedLogs records for each replica whether its log exceeds Limits.HaltedLogBytes. If the replica is halted, it
// then refuses new entries.
func (h *Host) limitHaltedLogs(sizes map[raft.ReplicaKey]int64) {
	for key, size := range sizes {
		if r, ok := h.find(key.Group); ok && r.key == key {
			r.repair.logFull.Store(size > h.opts.Limits.HaltedLogBytes)
		}
	}
}

// refusesEntries reports whether the replica drops new entries because it is not applying and its log is full. While it
// receives a snapshot it accepts all entries, because it will need them afterwards.
func (r *replica) refusesEntries() bool {
	return !r.core.Applies() && !r.installing && r.repair.logFull.Load()
}
