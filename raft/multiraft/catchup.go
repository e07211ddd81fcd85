package multiraft

import (
	"math"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// catchUpTimeout is how long the log is kept for a follower that has received a snapshot and then makes no progress:
// it is down, or its lag does not shrink. If sending the snapshot took longer than this, the log is kept for that time
// instead, because another snapshot would take as long.
const catchUpTimeout = 10 * time.Second

// keepAfterRefusal is how long the whole log is kept, within LogKeepBytes, after sending a snapshot has
// failed. The follower may have refused it because it is receiving one from an earlier leader, at an index that we do
// not know.
const keepAfterRefusal = 2 * time.Second

// catchUp tracks a follower that has received a snapshot and is now receiving the entries after it. The leader keeps
// those entries, even beyond LogKeepBytes, as long as the follower reduces its lag. Otherwise the follower would need
// another snapshot, fall just as far behind during that transfer, and never catch up.
type catchUp struct {
	follower raft.Member
	// index is the index of the snapshot.
	index raft.Index
	// minLag is the follower's smallest lag so far, in entries.
	minLag raft.Index
	// lastProgress is when minLag last decreased.
	lastProgress time.Time
	// sendTime is how long it took to send the snapshot, without the time for which it was held.
	sendTime time.Duration
}

// catchUps lists the followers of one replica that are catching up.
type catchUps []catchUp

// keepLogFor keeps the log for a member that has received a snapshot at index.
func (cs *catchUps) keepLogFor(follower raft.Member, index raft.Index, now time.Time, sendTime time.Duration) {
	*cs = slices.DeleteFunc(*cs, func(c catchUp) bool { return c.follower.Replica == follower.Replica })
	*cs = append(*cs, catchUp{follower: follower, index: index, minLag: math.MaxUint64, lastProgress: now, sendTime: sendTime})
}

// firstNeeded returns the first entry that one of the followers needs, or the argument first if that is lower. It
// forgets the followers for which the log is no longer kept.
func (cs *catchUps) firstNeeded(first raft.Index, status *raft.Status, now time.Time, diskFull bool) raft.Index {
	kept := (*cs)[:0]
	for _, c := range *cs {
		last, ok := c.lastIndex(status)
		if !ok || !c.update(status.Last-last, now, diskFull) {
			continue
		}
		kept = append(kept, c)
		first = min(first, last+1)
	}
	*cs = kept
	return first
}

// lastIndex returns the last entry that the follower has. It returns false if the follower is no longer a member, or if
// this replica is not the leader.
func (c *catchUp) lastIndex(status *raft.Status) (raft.Index, bool) {
	for _, p := range status.Progress {
		if p.Member.Replica == c.follower.Replica {
			return min(max(p.Match, c.index), status.Last), true
		}
	}
	return 0, false
}

// update records the follower's lag, and reports whether to keep the log for it. If the disk is nearly full, a follower
// without progress gets only catchUpTimeout.
func (c *catchUp) update(lag raft.Index, now time.Time, diskFull bool) bool {
	if lag < c.minLag {
		c.minLag = lag
		c.lastProgress = now
	}
	waited := now.Sub(c.lastProgress)
	isExtended := waited < c.sendTime && !diskFull
	return lag > 0 && (waited < catchUpTimeout || isExtended)
}

// pinNow tells the core at once which entries a follower will need after the snapshot that is being sent. The other
// followers then learn to keep these entries before they next compact their logs.
func (r *replica) pinNow() {
	if r.phase == running {
		status := r.core.Status()
		r.firstPinned(&status)
	}
}
