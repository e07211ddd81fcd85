package multiraft

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// logUse describes which part of a replica's log is needed.
type logUse struct {
	key raft.ReplicaKey
	// first and last are the bounds of the log.
	first raft.Index
	last  raft.Index
	// bytes is the size of the log.
	bytes int64
	// durable is the last entry whose effects the state store has flushed.
	durable raft.Index
	// needed is the first entry that a member of the group still needs, or last+1 if there is none.
	needed raft.Index
	// pinned is the first entry that a member needs after a snapshot, or last+1 if there is none.
	pinned raft.Index
	// archive is the first entry that an archive (a continuous backup) of the cluster still needs, or 0 if there is
	// none.
	archive raft.Index
}

// compaction is a request to delete the entries of a log through an index.
type compaction struct {
	key     raft.ReplicaKey
	through raft.Index
}

// planCompactions decides which entries to delete from the logs of a node. It deletes entries that are
// durable in the state store, except those that a member still needs. If the logs are then still
// larger than budget, it also deletes entries that only a member needs, from the largest log first.
// It never deletes entries that are not durable, or that are needed after a snapshot. The result overBudget is true if
// the logs remain larger than budget, so that only a flush of the state store can help.
//
// Entries that only an archive needs do not count against budget. archiveBudget limits their size separately.
func planCompactions(uses []logUse, budget, archiveBudget int64) (compactions []compaction, overBudget bool) {
	type logPlan struct {
		logUse
		// through is the last entry to delete.
		through raft.Index
		// remainingBytes is the number of bytes that remain afterwards.
		remainingBytes int64
	}
	logs := make([]logPlan, len(uses))
	var total, archiveBytes int64
	for i, u := range uses {
		through := min(u.durable, u.needed-1, u.pinned-1)
		logs[i] = logPlan{u, through, u.bytesAfter(through)}
		total += logs[i].remainingBytes
	}
	slices.SortStableFunc(logs, func(a, b logPlan) int {
		return cmp.Or(cmp.Compare(b.remainingBytes, a.remainingBytes), cmp.Compare(a.key.Group, b.key.Group))
	})
	for i := range logs {
		u := &logs[i]
		if total > budget {
			u.through = max(u.through, min(u.durable, u.pinned-1))
			total += u.bytesAfter(u.through) - u.remainingBytes
		}
		if u.archive != 0 {
			u.remainingBytes = u.bytesAfter(u.through)
			archiveBytes += u.bytesAfter(min(u.through, u.archive-1)) - u.remainingBytes
		}
	}
	if archiveBytes > archiveBudget {
		slices.SortStableFunc(logs, func(a, b logPlan) int { return cmp.Compare(b.bytes, a.bytes) })
	}
	for i := range logs {
		u := &logs[i]
		if through := min(u.through, u.archive-1); u.archive != 0 && through < u.through {
			if archiveBytes <= archiveBudget {
				u.through = through
			} else {
				// Keep nothing of this log for the archive, which could not continue after a gap.
				archiveBytes -= u.bytesAfter(through) - u.remainingBytes
			}
		}
		if u.through >= u.first {
			compactions = append(compactions, compaction{u.key, u.through})
		}
	}
	return compactions, total > budget
}

// bytesAfter estimates the size of the log after it is compacted through the given index. It assumes that all entries
// have the same size.
func (u logUse) bytesAfter(through raft.Index) int64 {
	if through < u.first || u.last < u.first {
		return u.bytes
	}
	if through >= u.last {
		return 0
	}
	return int64(float64(u.bytes) * float64(u.last-through) / float64(u.last-u.first+1))
}
