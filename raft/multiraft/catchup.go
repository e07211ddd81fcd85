package multiraft

import (
	"math"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// catchUpTimeout is how long the log is kept for a follower that has received a snapshot, but does
// not get closer to the end of the log, or is down. If the snapshot took longer, the log is kept that
// long, because the next one would too.
const catchUpTimeout = 10 * time.Second

// keepAfterRefusal is how long the whole log is kept, within LogKeepBytes, after sending a snapshot has
// failed. The follower may have refused it because it is receiving one from an earlier leader, at an index that we do
// not know.
const keepAfterRefusal = 2 * time.Second

// catchUp is a follower that has received a snapshot and now receives the log after it. The leader
// keeps that log, even beyond LogKeepBytes, as long as the follower gets closer to the end. If it
// deleted the log, the follower would need another snapshot, during which just as many entries are
// written, and so on for ever.
type catchUp struct {
	to    raft.Member
	index raft.Index    // of the snapshot
	lag   raft.Index    // the smallest lag so far
	since time.Time     // when the lag was last reduced
	took  time.Duration // the snapshot
}

// keepLogFor keeps the log for a member that has received a snapshot at index.
func (r *replica) keepLogFor(to raft.Member, index raft.Index, took time.Duration) {
	r.catchUps = slices.DeleteFunc(r.catchUps, func(c catchUp) bool { return c.to.Replica == to.Replica })
	c := catchUp{to: to, index: index, lag: math.MaxUint64, since: r.worker.h.now(), took: took}
	r.catchUps = append(r.catchUps, c)
}

// has returns the last entry that the member has. It returns false if it is no longer a member, or
// this replica does not lead.
func (c *catchUp) has(core *raft.Status) (raft.Index, bool) {
	for _, p := range core.Progress {
		if p.Member.Replica == c.to.Replica {
			return min(max(p.Match, c.index), core.Last), true
		}
	}
	return 0, false
}

// update records the member's lag, and reports whether to keep the log for it. A disk that is nearly
// full has no room for more than catchUpTimeout.
func (c *catchUp) update(lag raft.Index, now time.Time, diskFull bool) bool {
	if lag < c.lag {
		c.lag, c.since = lag, now
	}
	waited := now.Sub(c.since)
	return lag > 0 && (waited < catchUpTimeout || waited < c.took && !diskFull)
}

// pinNow lets the followers learn of a new snapshot before they next cut their logs.
func (r *replica) pinNow() {
	if r.phase == running {
		core := r.core.Status()
		r.pinned(&core)
	}
}
