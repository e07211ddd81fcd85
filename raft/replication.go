package raft

import (
	"errors"
	"fmt"
)

// leadership is a leader's volatile state (figure 2), initialized after each
// election.
type leadership struct {
	// termStart is the index of the no-op entry that started the term.
	termStart Index
	// progress has one element for every other member, sorted by replica.
	progress []progress
	// due is true if the next Ready must check whether there is something to send to the followers.
	due bool
	// sendCommit is true if the next Ready must send commitIndex even if there is nothing else to send.
	sendCommit bool
	// announceIndex is the index of the last entry from ProposeNoop. Until it is committed, followers are told of each new
	// commitIndex at once.
	announceIndex Index

	// sinceHeartbeat and sinceQuorum count the ticks since the last heartbeat and the last check-quorum.
	sinceHeartbeat int
	sinceQuorum    int

	// pendingBytes is the size of the entries that were proposed in this term and are not yet applied.
	pendingBytes int
	reads        leaderReads

	// transferee is the target of the leadership transfer in progress, or 0 if there is none.
	transferee ReplicaID
	// The leader gives the transfer up when transferElapsed reaches transferTimeout. Both count ticks.
	transferElapsed int
	transferTimeout int
	timeoutNowSent  bool

	// fallingAsleep is true once the leader has asked its followers to fall asleep.
	fallingAsleep bool

	// neededFrom caches the result of NeededFrom for the messages of one Ready.
	neededFrom Index
	// keepFrom is the last index passed to KeepFrom.
	keepFrom Index
}

// becomeLeader starts the term with a no-op entry (section 8). Committing it also
// commits all entries before it.
func (r *Raft) becomeLeader(votes []ReplicaID) {
	if r.role != Candidate {
		panicInvariant("group %d replica %d: %v of term %d becomes leader without an election", r.group, r.self, r.role, r.currentTerm)
	}
	r.role = Leader
	r.leader = r.self
	r.election.failedCampaigns = 0
	// The log is not suspect any more. A suspect replica can win an election only
	// after Recover, and then no other replica is left that could repair its log.
	r.suspicion = suspicion{}
	r.failForwarded()
	r.leading = &leadership{}
	r.updateFollowers()
	for _, id := range votes {
		if p := r.leading.find(id); p != nil {
			// A vote counts as a reply for check-quorum.
			p.active = true
		}
	}
	r.leading.termStart = r.appendOwn(EntryNoop, nil)
}

// stopLeading drops the state that only a leader has.
func (r *Raft) stopLeading() {
	r.failReads()
	r.leading = nil
	r.election.sinceLeader = r.options.ElectionTicks
	r.election.granted, r.election.refused = nil, nil
	// Late votes must not elect this replica a second time in the same term.
	r.election.lateVotes = nil
	r.election.lateVotesTerm = 0
}

// appendOwn appends an entry of the leader's own term. A leader never changes or
// removes an entry of its log (Leader Append-Only).
func (r *Raft) appendOwn(kind EntryKind, data []byte) Index {
	e := Entry{Index: r.log.last + 1, Term: r.currentTerm, Kind: kind, Data: data}
	r.log.append(e)
	r.leading.pendingBytes += entryBytes(&e)
	r.leading.due = true
	return e.Index
}

// find returns the follower's progress, or nil if it is not a member.
func (l *leadership) find(id ReplicaID) *progress {
	for i := range l.progress {
		if l.progress[i].member.Replica == id {
			return &l.progress[i]
		}
	}
	return nil
}

func (r *Raft) tickLeader() {
	l := r.leading
	r.announceCommit()
	l.sinceHeartbeat++
	if l.sinceHeartbeat >= r.options.HeartbeatTicks {
		l.sinceHeartbeat = 0
		r.scheduleHeartbeats()
	}
	l.sinceQuorum++
	if l.sinceQuorum >= r.options.QuorumTicks {
		l.sinceQuorum = 0
		if !r.checkQuorum() {
			r.becomeFollower(r.currentTerm, 0)
			return
		}
	}
	r.tickTransfer()
}

// announceCommit makes the next Ready send commitIndex to every follower.
func (r *Raft) announceCommit() {
	r.leading.due = true
	r.leading.sendCommit = true
}

// scheduleHeartbeats makes the next Ready send something to every follower.
func (r *Raft) scheduleHeartbeats() {
	l := r.leading
	l.due = true
	for i := range l.progress {
		p := &l.progress[i]
		p.scheduleHeartbeat()
		r.requestRepair(p)
		if p.state == Snapshot && !p.snapshotRequested {
			r.requestSnapshot(p)
		}
	}
}

// checkQuorum reports whether the leader has heard from a quorum since the last
// call. If not, it should step down, because it cannot commit anything (thesis
// section 6.2).
func (r *Raft) checkQuorum() bool {
	ok := r.memberships.current().hasQuorum(func(id ReplicaID) bool {
		if id == r.self {
			return true
		}
		p := r.leading.find(id)
		return p != nil && p.active
	})
	for i := range r.leading.progress {
		r.leading.progress[i].active = false
	}
	return ok
}

// replicate sends pending entries and heartbeats to every follower. It runs once per Ready, so that the effects of all
// inputs since the last Ready share as few messages as possible.
func (r *Raft) replicate() {
	l := r.leading
	if l == nil || !l.due {
		return
	}
	l.due = false
	r.beginReadRound()
	l.neededFrom = r.NeededFrom()
	for i := range l.progress {
		r.replicateTo(&l.progress[i])
	}
	l.sendCommit = false
}

// NeededFrom returns the first entry that a member may still need from the log.
// Compacting earlier entries does not force any member to get a snapshot, unless
// it needs one already. 0 means unknown.
//
// The leader sends this index to its followers, so that the next leader keeps
// the same entries. If a leader has not yet heard from a member, it assumes
// that the member needs the entries from the previous leader's NeededFrom on.
func (r *Raft) NeededFrom() Index {
	if r.leading == nil {
		return r.neededFrom
	}
	first := r.log.firstIndex()
	needed := r.log.last + 1
	for i := range r.leading.progress {
		next := r.leading.progress[i].match + 1
		if next == 1 {
			next = max(next, r.neededFrom)
		}
		if next >= first {
			needed = min(needed, next)
		}
	}
	if keep := r.leading.keepFrom; keep != 0 {
		needed = min(needed, keep)
	}
	return needed
}

// KeepFrom tells a leader that a member is receiving a snapshot, and will then
// need the entries from index first on. NeededFrom takes this index into
// account, so the snapshot remains useful if the leader changes meanwhile.
// Pass 0 or an index beyond the log to keep nothing.
func (r *Raft) KeepFrom(first Index) {
	if r.leading != nil {
		r.leading.keepFrom = first
	}
}

func (r *Raft) replicateTo(p *progress) {
	for p.next <= r.log.last && p.mayAppend(&r.options) {
		if !r.sendEntries(p) {
			break
		}
	}
	sendCommit := r.leading.sendCommit || !r.options.LateCommits || p.commitSent < r.leading.announceIndex
	commitUnsent := sendCommit && p.commitSent < r.log.commit && p.state == Replicate && p.mayAppend(&r.options)
	if p.heartbeatDue || p.roundDue || commitUnsent {
		r.sendHeartbeat(p)
	}
}

// sendEntries sends as many of the next entries as fit into one message, and
// reports whether it sent any.
func (r *Raft) sendEntries(p *progress) bool {
	prevTerm, err := r.log.term(p.next - 1)
	if err == nil {
		var es []Entry
		es, err = r.log.entries(p.next, r.log.last+1, r.options.MaxAppendBytes)
		isLongLog := err == nil && p.next == 1 && Index(len(es)) < r.log.last
		if isLongLog && r.prefersSnapshots() && !r.memberships.current().IsVoter(p.member.Replica) {
			p.skipsLog = true
			r.requestSnapshot(p)
			return false
		}
		if err == nil && len(es) > 0 {
			r.sendAppend(p, p.next-1, prevTerm, es)
			bytes := 0
			for i := range es {
				bytes += entryBytes(&es[i])
			}
			p.recordSent(es[len(es)-1].Index, bytes)
			return true
		}
	}
	if errors.Is(err, ErrCompacted) {
		r.requestSnapshot(p)
	}
	return false
}

// sendHeartbeat sends an AppendEntries without entries. Its PrevLogIndex is the
// last entry sent, so that a follower which has missed something refuses it.
func (r *Raft) sendHeartbeat(p *progress) {
	prev := p.next - 1
	if p.state == Snapshot {
		prev = p.match
	}
	prevTerm, err := r.log.term(prev)
	if err != nil {
		if errors.Is(err, ErrCompacted) && p.state != Snapshot {
			r.requestSnapshot(p)
		}
		// Index 0 matches every log.
		prev, prevTerm = 0, 0
	}
	r.sendAppend(p, prev, prevTerm, nil)
}

func (r *Raft) sendAppend(p *progress, prev Index, prevTerm Term, es []Entry) {
	p.heartbeatDue = false
	p.roundDue = p.roundDue && len(es) > 0
	p.commitSent = r.log.commit
	if !p.fingerprint.covers(prev) {
		p.fingerprint = r.log.fingerprintAt(prev)
	}
	a := &AppendEntries{
		PrevLogIndex: prev, PrevLogTerm: prevTerm, PrevFingerprint: p.fingerprint.value, Entries: es,
		LeaderCommit: r.log.commit,
		ReadRound:    r.leading.reads.round,
		Sleep:        r.leading.fallingAsleep && len(es) == 0,
		NeededFrom:   r.leading.neededFrom,
	}
	if !p.suspect {
		a.Acknowledged = p.match
	}
	if p.state == Replicate { // A probe begins at the same index until the follower answers.
		p.fingerprint = p.fingerprint.after(es)
	}
	r.send(p.member.Replica, a)
}

// handleAppendEntriesReply updates a follower's progress (section 5.3).
func (r *Raft) handleAppendEntriesReply(m *Message, b *AppendEntriesReply) error {
	if r.role != Leader {
		// The reply is to a request that we sent before stepping down.
		return nil
	}
	l := r.leading
	p := l.find(m.From)
	if p == nil {
		return fmt.Errorf("%w: acknowledgement from %d, which is not a member", ErrUnknownReplica, m.From)
	}
	if b.MatchIndex > r.log.last || b.ReadRound > l.reads.round {
		return fmt.Errorf("%w: replica %d acknowledges entry %d and read round %d, the last are %d and %d",
			ErrBadMessage, m.From, b.MatchIndex, b.ReadRound, r.log.last, l.reads.round)
	}
	r.updateSuspect(p, b)
	p.damage = b.Damage
	p.asleep = b.Asleep && l.fallingAsleep
	l.due = true
	if b.Success {
		p.handleAcknowledgement(b.MatchIndex)
		r.maybeEndSnapshot(p)
	} else {
		r.handleRefusal(p, b)
	}
	if p.suspect {
		// The reply of a suspect follower counts towards no quorum.
		return nil
	}
	p.active = true
	r.confirmRound(p, b.ReadRound)
	r.continueTransfer(p)
	r.maybeAsleep()
	// This must come last, because it may change the membership or end the leadership.
	r.advanceCommit()
	return nil
}

// handleRefusal lowers nextIndex after a follower has refused an
// AppendEntries. It skips a whole term at a time (end of section 5.3):
// replication continues after our last entry of the conflicting term. If we
// have no entry of that term, it continues at the follower's first entry of
// that term.
func (r *Raft) handleRefusal(p *progress, b *AppendEntriesReply) {
	hint := b.ConflictIndex
	if b.ConflictTerm != 0 && b.ConflictIndex <= b.RejectedPrev && b.RejectedPrev <= r.log.last {
		lo := max(b.ConflictIndex, r.log.firstIndex())
		if i := r.log.lastNotAbove(lo, max(lo, b.RejectedPrev), b.ConflictTerm); i >= lo && r.log.matches(i, b.ConflictTerm) {
			hint = i + 1
		}
	}
	p.handleRefusal(b.RejectedPrev, hint)
}

// Unreachable reports that recent messages to a follower may be lost, for
// instance because the connection broke. The leader then probes where the
// follower's log ends.
func (r *Raft) Unreachable(to ReplicaID) {
	if r.leading == nil {
		return
	}
	if p := r.leading.find(to); p != nil && p.state == Replicate {
		p.probe(p.match + 1)
		// Send no entries until the follower answers a heartbeat, because they would probably be lost too.
		p.probing = true
	}
}
