package multiraft

import (
	"errors"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/internal/storage/nodeinfo"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// This file supports copies of a group outside the cluster, such as backups. A copier starts with a snapshot of any
// replica, and then polls Host.Applied for the entries that follow.

// copyRetention is the minimum time for which the log is kept after a copier has requested it.
const copyRetention = 20 * time.Second

// FollowedFor is how long after its last request a copier still counts as following the log.
const FollowedFor = 10 * time.Second

// ErrCompacted means that the replica no longer has the entries.
var ErrCompacted = raft.ErrCompacted

// copiedLog tracks which part of a replica's log must be kept for copiers.
type copiedLog struct {
	// mu guards the fields below.
	mu sync.Mutex
	// firstRequested holds the first entry requested in the current period of copyRetention and in the previous one. 0 means
	// that there was no request.
	firstRequested [2]raft.Index
	// periodStart is when the current period began.
	periodStart time.Time
	// lastRequest is the time of the last request. That request asked for the entries after the index lastAfter.
	lastRequest time.Time
	lastAfter   raft.Index
}

// keepAfter records that a copier has requested the entries after index lastCopied.
func (c *copiedLog) keepAfter(lastCopied raft.Index, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.forgetOld(now)
	c.lastRequest = now
	c.lastAfter = lastCopied
	if c.firstRequested[0] == 0 || lastCopied < c.firstRequested[0] {
		c.firstRequested[0] = lastCopied + 1
	}
}

// forgetOld starts a new period if the current one has ended.
func (c *copiedLog) forgetOld(now time.Time) {
	if age := now.Sub(c.periodStart); age >= copyRetention {
		c.firstRequested[1] = c.firstRequested[0]
		c.firstRequested[0] = 0
		c.periodStart = now
		if age >= 2*copyRetention {
			c.firstRequested[1] = 0
		}
	}
}

// firstNeeded returns the first entry that a copier needs, or limit if that is lower.
func (c *copiedLog) firstNeeded(now time.Time, limit raft.Index) raft.Index {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.forgetOld(now)
	for _, needed := range c.firstRequested {
		if needed != 0 {
			limit = min(limit, needed)
		}
	}
	return limit
}

// Followed reports whether a copier is following this node's replica of the group and has not yet fetched all applied
// entries.
func (h nodeHost) Followed(g raft.GroupID) bool {
	r, ok := h.find(g)
	if !ok {
		return false
	}
	r.copied.mu.Lock()
	defer r.copied.mu.Unlock()
	return r.copied.lastAfter < r.apply.appliedIndex() && h.now().Sub(r.copied.lastRequest) < FollowedFor
}

// Snapshot returns a snapshot of what this node's replica of a group has applied. It must be closed before
// the state store.
func (h *Host) Snapshot(g raft.GroupID) (*statestore.Snapshot, error) {
	r, ok := h.find(g)
	if !ok {
		return nil, ErrNoGroup
	}
	return r.state.Snapshot()
}

// Applied returns the applied entries that follow afterIndex, together with the applied index of this node's replica.
// It returns about bytesMax bytes, but at least one entry if any is available. The requested part of the log is then
// kept for at least copyRetention, unless the log grows too large.
//
// If term is not 0 and the entry at afterIndex does not have that term, Applied returns ErrCompacted.
func (h *Host) Applied(g raft.GroupID, afterIndex raft.Index, term raft.Term, bytesMax int) (entries []raft.Entry, applied raft.Index, err error) {
	r, ok := h.find(g)
	if !ok {
		return nil, 0, ErrNoGroup
	}
	if r.repair.stalled.Load() {
		return nil, 0, ErrDamaged
	}
	log := h.opts.Log.Reader(r.key)
	applied = r.apply.appliedIndex()
	if afterIndex > applied {
		return nil, applied, nil
	}
	r.copied.keepAfter(afterIndex, h.now())
	if term != 0 {
		if storedTerm, err := log.Term(afterIndex); err != nil || storedTerm != term {
			return nil, applied, ErrCompacted
		}
	}
	if afterIndex == applied {
		return nil, applied, nil
	}
	entries, err = log.Entries(afterIndex+1, applied+1, bytesMax)
	if errors.Is(err, raft.ErrUnavailable) {
		// The replica has installed a snapshot instead of these entries.
		err = ErrCompacted
	}
	return entries, applied, err
}

// nodeView embeds in Host, and so keeps what only Flotilla's own nodes need out of the API.
type nodeView struct{ ForNode nodeHost }

type nodeHost struct{ *Host }

// keptLogs records the last call to KeepLogs. It is immutable.
type keptLogs struct {
	calledAt time.Time
	logs     []nodeinfo.KeptLog
}

// KeepLogs makes the host keep the entries that archives need, up to the limit set by ArchiveLogMax. Each call replaces
// the previous one. The host takes ownership of logs.
func (h nodeHost) KeepLogs(logs []nodeinfo.KeptLog) {
	h.trimmer.archiveNeeds.Store(&keptLogs{h.now(), logs})
}

// ArchiveLogMax limits the bytes of log that are kept only for archives. Beyond the limit, the largest logs are
// compacted first. The default is Limits.LogKeepBytes. While the disk is nearly full, nothing is kept for archives; see
// SpareRoom.
func (h nodeHost) ArchiveLogMax(bytes int64) { h.trimmer.archiveMax.Store(bytes) }

// firstNeeded returns the first entry of group g that any archive needs, or 0. first is the first index of the log. An
// archive that needs an earlier entry cannot continue anyway, so nothing is kept for it.
func (k *keptLogs) firstNeeded(g raft.GroupID, first raft.Index, now time.Time) (needed raft.Index) {
	// Archives store only user keys, and the config group has none.
	if k == nil || g == raft.ConfigGroup {
		return 0
	}
	for _, log := range k.logs {
		lastStored, known := log.After[g]
		if !known {
			lastStored = first - 1
		}
		if now.Sub(k.calledAt) < log.For && lastStored+1 >= first && (needed == 0 || lastStored+1 < needed) {
			needed = lastStored + 1
		}
	}
	return needed
}
