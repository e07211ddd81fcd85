package multiraft

import (
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// slowDisk detects at a leader that its own disk holds the group back: a majority has made an entry
// durable, but this node has not, for a long time. A leader answers only after an entry is durable
// on its own disk, so the follower with the longest log should lead instead. If the disks of all
// members are slow, there is no such entry.
type slowDisk struct {
	index raft.Index // committed, but not yet durable here; 0: none
	since time.Time  // when index was first seen
	led   time.Time  // since when the replica leads; zero: it does not
}

// Times of slow disks.
const (
	// slowSync is how long this node's disk may be behind the majority. A sync that coincides with
	// a flush or a busy neighbour takes much less.
	slowSync = 300 * time.Millisecond
	// slowHold is how long other nodes should lead after this node's disk was slow.
	slowHold = 30 * time.Second
	// slowSettle is how long a new leader keeps its leadership in any case. Otherwise, if all disks
	// are slow, leaderships would keep moving from node to node.
	slowSettle = 5 * time.Second
)

// watchDisk transfers the leadership if this node's disk holds the group back.
func (r *replica) watchDisk(now time.Time) {
	d := &r.disk
	if r.core.Role() != raft.Leader {
		*d = slowDisk{}
		return
	}
	if d.led.IsZero() {
		d.led = now
	}
	commit, durable := r.core.CommitIndex(), r.core.DurableIndex()
	switch {
	case durable >= d.index:
		*d = slowDisk{led: d.led}
		if durable < commit {
			d.index, d.since = commit, now
		}
	case now.Sub(d.since) >= slowSync+r.worker.h.opts.Lateness() && now.Sub(d.led) >= slowSettle:
		d.since = now // if no replica takes over, it is tried again later
		r.transferFromSlowDisk(now, commit, durable)
	}
}

func (r *replica) transferFromSlowDisk(now time.Time, commit, durable raft.Index) {
	h := r.worker.h
	h.LetOthersLead()
	to := r.successor()
	if to == 0 || r.transfer(to) != nil {
		return
	}
	h.log.Warn("this node's disk is slow, transferring the leadership of a group", "group", r.key.Group, "replica", r.key.Replica,
		"to", to, "committed", commit, "durable", durable)
}

// LetOthersLead makes SlowDisk return true for slowHold.
func (h *Host) LetOthersLead() { h.slowUntil.Store(h.now().Add(slowHold).UnixNano()) }

// SlowDisk reports whether other nodes should lead, because this node's disk has recently held a
// group back.
func (h *Host) SlowDisk() bool { return h.now().UnixNano() < h.slowUntil.Load() }
