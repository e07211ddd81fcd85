package multiraft

import (
	"errors"
	"sync"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// A copy of a group outside the cluster, such as a backup, begins with a snapshot of any replica and continues
// with the entries that the replica applies.

// holdLog is for how long the log is kept for a copy that has read a part of it.
const holdLog = 20 * time.Second

// FollowedFor is how soon a copy has to ask for the next entries.
const FollowedFor = 10 * time.Second

// ErrCompacted: the replica does not have the entries any more.
var ErrCompacted = raft.ErrCompacted

// copiedLog is the part of a replica's log that is kept for those who copy the group.
type copiedLog struct {
	mu     sync.Mutex    // guards what follows
	lowest [2]raft.Index // that was asked for since the time, and in as long a time before; 0: none
	since  time.Time
	asked  time.Time  // the last time
	has    raft.Index // what the copy had then
}

func (h *copiedLog) keepAfter(after raft.Index, now time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.forgetOld(now)
	h.asked, h.has = now, after
	if h.lowest[0] == 0 || after < h.lowest[0] {
		h.lowest[0] = after
	}
}

// forgetOld forgets what was asked for long ago.
func (h *copiedLog) forgetOld(now time.Time) {
	if age := now.Sub(h.since); age >= holdLog {
		h.lowest[1], h.lowest[0], h.since = h.lowest[0], 0, now
		if age >= 2*holdLog {
			h.lowest[1] = 0
		}
	}
}

// first returns the first entry that is kept, or before if that is lower.
func (h *copiedLog) first(now time.Time, before raft.Index) raft.Index {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.forgetOld(now)
	for _, after := range h.lowest {
		if after != 0 {
			before = min(before, after+1)
		}
	}
	return before
}

// Followed reports whether a copy follows the log of this node's replica of a group, and does not have its last entries yet.
func (h *Host) Followed(g raft.GroupID) bool {
	r, ok := h.find(g)
	if !ok {
		return false
	}
	r.copied.mu.Lock()
	defer r.copied.mu.Unlock()
	return r.copied.has < r.apply.appliedIndex() && h.now().Sub(r.copied.asked) < FollowedFor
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

// Applied returns entries that this node's replica of a group has applied after an index, and the index of the
// last one that it has applied. There is at least one entry if there can be, and otherwise about bytesMax bytes.
// For a while the log after the index is kept, unless it becomes too large. If term is not 0, it is that of the entry at the index,
// and if the replica has another one there, the error is ErrCompacted.
func (h *Host) Applied(g raft.GroupID, after raft.Index, term raft.Term, bytesMax int) (entries []raft.Entry, applied raft.Index, err error) {
	r, ok := h.find(g)
	if !ok {
		return nil, 0, ErrNoGroup
	}
	if r.repair.stalled.Load() {
		return nil, 0, ErrDamaged
	}
	log := h.opts.Log.Reader(r.key)
	applied = r.apply.appliedIndex()
	if after > applied {
		return nil, applied, nil
	}
	r.copied.keepAfter(after, h.now())
	if term != 0 {
		if has, err := log.Term(after); err != nil || has != term {
			return nil, applied, ErrCompacted
		}
	}
	if after == applied {
		return nil, applied, nil
	}
	entries, err = log.Entries(after+1, applied+1, bytesMax)
	if errors.Is(err, raft.ErrUnavailable) {
		err = ErrCompacted // the log begins after a snapshot that was installed
	}
	return entries, applied, err
}

// KeptLog is the log that an archive of the cluster needs if it continues from what it has stored.
type KeptLog struct {
	After map[raft.GroupID]raft.Index // it has the entries through here. Of groups that are not listed it needs all that there is
	For   time.Duration               // how long the host waits for the archive
}

// keptLogs is what KeepLogs was told last. It never changes.
type keptLogs struct {
	since time.Time
	logs  []KeptLog
}

// KeepLogs makes the host keep the log that archives need. It replaces what an earlier call has said. The host keeps the argument. ArchiveLogMax
// sets the limit.
func (h *Host) KeepLogs(logs []KeptLog) { h.trimmer.kept.Store(&keptLogs{h.now(), logs}) }

// ArchiveLogMax limits the log that is kept only for archives, in bytes. Beyond it, the largest logs are cut first. Initially it is
// Limits.LogKeepBytes. While the disk is nearly full, nothing is kept for archives; see SpareRoom.
func (h *Host) ArchiveLogMax(bytes int64) { h.trimmer.archiveMax.Store(bytes) }

// needed returns the first entry of a log that an archive needs, or 0. The log begins at first. An archive that needs an earlier entry cannot
// continue, so nothing is kept for it.
func (k *keptLogs) needed(g raft.GroupID, first raft.Index, now time.Time) (needed raft.Index) {
	if k == nil || g == raft.ConfigGroup { // an archive has only keys
		return 0
	}
	for _, log := range k.logs {
		after, known := log.After[g]
		if !known {
			after = first - 1
		}
		if now.Sub(k.since) < log.For && after+1 >= first && (needed == 0 || after+1 < needed) {
			needed = after + 1
		}
	}
	return needed
}
