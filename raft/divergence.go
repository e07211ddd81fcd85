package raft

import (
	"fmt"
	"hash/crc32"
)

// Raft assumes that no replica forgets what it has stored. If one starts on an old copy of its disk, it can help to
// elect a leader that lacks committed entries. The group then has two histories: the leader's, and that of a replica
// which was away and has kept those entries. That replica has diverged. Step returns ErrConflictsCommitted as soon as
// one of these shows it:
//
//   - The leader has an entry of another term at a committed index.
//   - The leader has another command under the same index and term. The old copy has forgotten terms too, so both
//     histories often use the same ones. Each AppendEntries therefore carries a fingerprint of the leader's log.
//   - The leader answers a read with an index below what was committed before the read began. This reveals a leader
//     whose log is merely shorter, before the replica serves the read.
//
// None of these happens while the assumption holds. Entries that either log has compacted cannot be compared.

// fingerprintBytes is how much of a command's data its fingerprint covers, so that the cost does not grow with the size.
// The commands of package multiraft begin with the time of their proposal.
const fingerprintBytes = 256

// fingerprintReadsMax limits the entries that are read in search of the last command.
const fingerprintReadsMax = 16

// fingerprint identifies a log at an index by the last command up to there. Other kinds of entries are often equal in
// different histories.
type fingerprint struct {
	// value is the fingerprint at each index in [from, through]. It is 0 if the command is not known.
	value         uint32
	from, through Index
}

func (f fingerprint) covers(i Index) bool { return f.from <= i && i <= f.through }

// after returns the fingerprint at the last of the consecutive entries es. It uses f if they continue it and have no
// command. Otherwise, without a command, the result covers no entry.
func (f fingerprint) after(es []Entry) fingerprint {
	if len(es) == 0 {
		return f
	}
	last := es[len(es)-1].Index
	for i := len(es) - 1; i >= 0; i-- {
		if e := &es[i]; e.Kind == EntryCommand {
			seed := uint32(e.Index)<<16 ^ uint32(len(e.Data))
			sum := crc32.Update(seed, crc32.IEEETable, e.Data[:min(len(e.Data), fingerprintBytes)])
			return fingerprint{value: max(1, sum), from: e.Index, through: last}
		}
	}
	if !f.covers(es[0].Index - 1) {
		return fingerprint{}
	}
	f.through = last
	return f
}

// fingerprintAt returns the log's fingerprint at index i. At the end of the log it reads entries at most once.
func (l *raftLog) fingerprintAt(i Index) fingerprint {
	if l.lastFingerprint.covers(i) {
		return l.lastFingerprint
	}
	f := fingerprint{from: i, through: i}
	for at := i; at >= l.firstIndex() && i-at < fingerprintReadsMax; at-- {
		es, err := l.entries(at, at+1, 0 /* maxBytes */)
		if err != nil || len(es) == 0 {
			break
		}
		if es[0].Kind == EntryCommand {
			f = f.after(es)
			f.through = i
			break
		}
	}
	if i == l.last {
		l.lastFingerprint = f
	}
	return f
}

// checkCommittedTerm compares the term of the leader's entry at index i with ours, if ours is committed and not compacted.
func (r *Raft) checkCommittedTerm(i Index, leaderTerm Term) error {
	if i > r.log.commit {
		return nil
	}
	if term, err := r.log.term(i); err == nil && term != leaderTerm {
		return fmt.Errorf("%w: entry %d has term %d at the leader, and term %d here", ErrConflictsCommitted, i, leaderTerm, term)
	}
	return nil
}

// checkFingerprint compares our log with the leader's at the last index where both have an entry of the same term. By
// Log Matching (section 5.3) they are equal up to there. The argument shared is the number of the message's entries
// that we have.
func (r *Raft) checkFingerprint(a *AppendEntries, shared int) error {
	leaders := fingerprint{value: a.PrevFingerprint, from: a.PrevLogIndex, through: a.PrevLogIndex}.after(a.Entries[:shared])
	if leaders.value == 0 {
		return nil
	}
	if own := r.log.fingerprintAt(leaders.through); own.value != 0 && own.value != leaders.value {
		return fmt.Errorf("%w: up to entry %d, the leader has other commands in the same term", ErrConflictsCommitted, leaders.through)
	}
	return nil
}

// checkReadIndex checks the leader's answer to a forwarded read. Section 8: it covers all entries that were committed
// when the read began.
func checkReadIndex(read forwardedRead, index Index) error {
	if index != 0 && index < read.commit {
		return fmt.Errorf("%w: the leader has committed %d entries, and this replica %d", ErrConflictsCommitted, index, read.commit)
	}
	return nil
}
