package raft

import (
	"errors"
	"fmt"
)

// leadership is a leader's volatile state (figure 2), initialized after each
// election.
type leadership struct {
	termStart  Index      // index of the no-op entry that started the term
	progress   []progress // one for every other member, sorted by replica
	due        bool       // the next Ready must check what to send
	sendCommit bool       // the next Ready sends commitIndex even if there is nothing else to send
	// announce is the index of the last ProposeNoop. Commits up to it are sent at once.
	announce Index

	sinceHeartbeat int // ticks
	sinceQuorum    int // ticks since the last check-quorum

	pendingBytes int // proposed in this term and not yet applied
	reads        leaderReads

	transferee      ReplicaID // 0 if no transfer is in progress
	transferElapsed int
	timeoutNowSent  bool

	fallingAsleep bool // will fall asleep once the followers have

	neededFrom Index // result of NeededFrom at the last Ready
	keepFrom   Index // see KeepFrom
}

// becomeLeader starts the term with a no-op entry (section 8). Committing it also
// commits all entries before it.
func (r *Raft) becomeLeader(votes []ReplicaID) {
	if r.role != Candidate {
		violated("group %d replica %d: %v of term %d becomes leader without an election", r.group, r.self, r.role, r.currentTerm)
	}
	r.role, r.leader = Leader, r.self
	r.election.fruitless = 0
	r.suspicion = suspicion{} // only after Recover: no other replica is left that could repair the log
	r.failForwarded()
	r.leading = &leadership{}
	r.updateFollowers()
	for _, id := range votes {
		if p := r.leading.find(id); p != nil {
			p.active = true // a vote counts as a sign of life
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
	r.election.lateVotes, r.election.lateVotesTerm = nil, 0 // a term has only one leader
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
		r.beat()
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
	r.tickLease()
}

// announceCommit makes the next Ready send commitIndex to every follower.
func (r *Raft) announceCommit() { r.leading.due, r.leading.sendCommit = true, true }

// beat makes the next Ready send something to every follower.
func (r *Raft) beat() {
	l := r.leading
	l.due = true
	r.beginLeaseRound()
	for i := range l.progress {
		p := &l.progress[i]
		p.beat()
		r.requestRepair(p)
		if p.state == Snapshot && !p.requested {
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

// replicate sends to every follower what is due. It runs once per Ready, so that
// everything of one turn fits into as few messages as possible.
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
// The leader sends this index to its followers, so that its successor keeps the
// same entries. For members that the leader has not heard from, it uses its
// predecessor's value.
func (r *Raft) NeededFrom() Index {
	if r.leading == nil {
		return r.neededFrom
	}
	first, needed := r.log.firstIndex(), r.log.last+1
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

// KeepFrom tells a leader the first entry that a member needs after a snapshot that it is getting.
// NeededFrom includes it, so the snapshot is not in vain if another replica leads by then. 0 and an index
// beyond the log keep nothing.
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
	sendCommit := r.leading.sendCommit || !r.options.LateCommits || p.commitSent < r.leading.announce
	commitUnsent := sendCommit && p.commitSent < r.log.commit && p.state == Replicate && p.mayAppend(&r.options)
	if p.heartbeat || p.askRound || commitUnsent {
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
		if err == nil && len(es) > 0 {
			r.sendAppend(p, p.next-1, prevTerm, es)
			bytes := 0
			for i := range es {
				bytes += entryBytes(&es[i])
			}
			p.sent(es[len(es)-1].Index, bytes)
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
		prev, prevTerm = 0, 0 // the empty log, which matches every log
	}
	r.sendAppend(p, prev, prevTerm, nil)
}

func (r *Raft) sendAppend(p *progress, prev Index, prevTerm Term, es []Entry) {
	p.heartbeat = false
	p.askRound = p.askRound && len(es) > 0
	p.commitSent = r.log.commit
	a := &AppendEntries{
		PrevLogIndex: prev, PrevLogTerm: prevTerm, Entries: es,
		LeaderCommit: r.log.commit,
		ReadRound:    r.leading.reads.round,
		Sleep:        r.leading.fallingAsleep && len(es) == 0,
		NeededFrom:   r.leading.neededFrom,
	}
	if !p.suspect {
		a.Acknowledged = p.match
	}
	r.send(p.member.Replica, a)
}

// handleAppendEntriesReply updates a follower's progress (section 5.3).
func (r *Raft) handleAppendEntriesReply(m *Message, b *AppendEntriesReply) error {
	if r.role != Leader {
		return nil // sent when we were the leader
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
		p.acknowledged(b.MatchIndex)
		r.maybeEndSnapshot(p)
	} else {
		r.handleRefusal(p, b)
	}
	if p.suspect {
		return nil // see AppendEntriesReply.Suspect
	}
	p.active = true
	r.confirmRound(p, b.ReadRound)
	r.continueTransfer(p)
	r.maybeAsleep()
	r.advanceCommit() // last, because it may change the membership or end the leadership
	return nil
}

// handleRefusal backs up by a whole term at a time (end of section 5.3): to the
// end of the conflicting term in our log, or, if we have no entry of that term,
// to its start in the follower's log.
func (r *Raft) handleRefusal(p *progress, b *AppendEntriesReply) {
	hint := b.ConflictIndex
	if b.ConflictTerm != 0 && b.ConflictIndex <= b.RejectedPrev && b.RejectedPrev <= r.log.last {
		lo := max(b.ConflictIndex, r.log.firstIndex())
		if i := r.log.lastNotAbove(lo, max(lo, b.RejectedPrev), b.ConflictTerm); i >= lo && r.log.matches(i, b.ConflictTerm) {
			hint = i + 1
		}
	}
	p.refused(b.RejectedPrev, hint)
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
		// A heartbeat reveals when the follower is back. Entries would be lost
		// until then.
		p.probing = true
	}
}
