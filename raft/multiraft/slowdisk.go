package multiraft

import (
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// slowDisk detects that the leader's own disk slows the group down: an entry is durable on a majority, but stays
// unsynced on the leader for a long time. A leader answers only after an entry is durable on its own disk, so the
// follower with the longest log should lead instead. This does not trigger if all disks are equally slow.
type slowDisk struct {
	// index is an entry that is committed but not yet durable on this node, or 0.
	index raft.Index
	// since is when index was first seen in that state.
	since time.Time
	// leaderSince is when the replica became leader. It is zero if the replica is not the leader.
	leaderSince time.Time
}

const (
	// slowSync is how long this node's disk may lag behind the disks of the majority. Even a sync that coincides with a
	// flush, or with another process's disk activity, takes much less time.
	slowSync = 300 * time.Millisecond
	// yieldTime is how long other nodes should lead after this node's disk was slow.
	yieldTime = 30 * time.Second
	// leadTimeMin is how long a new leader keeps its leadership in any case. Otherwise, if all disks
	// are slow, leaderships would keep moving from node to node.
	leadTimeMin = 5 * time.Second
)

// step is called on each tick of a leader, and reports whether it should transfer its leadership. The argument lateness
// is Options.Lateness.
func (d *slowDisk) step(now time.Time, commit, durable raft.Index, lateness func() time.Duration) (isSlow bool) {
	if d.leaderSince.IsZero() {
		d.leaderSince = now
	}
	switch {
	case durable >= d.index:
		*d = slowDisk{leaderSince: d.leaderSince}
		if durable < commit {
			d.index = commit
			d.since = now
		}
	case now.Sub(d.since) >= slowSync+lateness() && now.Sub(d.leaderSince) >= leadTimeMin:
		// If the transfer fails, retry after another slowSync.
		d.since = now
		return true
	}
	return false
}

// watchDisk transfers the leadership if this node's disk holds the group back.
func (r *replica) watchDisk(now time.Time) {
	if r.core.Role() != raft.Leader {
		r.slowDisk = slowDisk{}
		return
	}
	h := r.worker.h
	commit, durable := r.core.CommitIndex(), r.core.DurableIndex()
	if !r.slowDisk.step(now, commit, durable, h.opts.Lateness) {
		return
	}
	h.LetOthersLead()
	to := r.successor()
	if to == 0 || r.transfer(to) != nil {
		return
	}
	h.log.Warn("this node's disk is slow, transferring the leadership of a group", "group", r.key.Group, "replica", r.key.Replica,
		"to", to, "committed", commit, "durable", durable)
}

// LetOthersLead makes SlowDisk return true for yieldTime.
func (h *Host) LetOthersLead() { h.slowUntil.Store(h.now().Add(yieldTime).UnixNano()) }

// SlowDisk reports whether other nodes should lead, because this node's disk has recently held a
// group back, or because LetOthersLead was called recently for another reason.
func (h *Host) SlowDisk() bool { return h.now().UnixNano() < h.slowUntil.Load() }
