package raft

import "fmt"

// panicInvariant panics because an invariant does not hold: either the core has a bug or the driver broke its contract. Input
// from other replicas cannot cause this. Callers should include the IDs and the conflicting values.
func panicInvariant(format string, args ...any) {
	panic("raft: invariant violated: " + fmt.Sprintf(format, args...))
}

// afterStep runs the cheap checks, in production too.
func (r *Raft) afterStep() {
	l := &r.log
	if l.commit > l.last || l.durable > l.written || l.written > l.last || l.base > l.commit ||
		r.delivery.applied > r.delivery.handedOut || l.lastTerm > r.currentTerm ||
		(r.role == Leader) != (r.leading != nil) {
		panicInvariant("%s", r.describe())
	}
}

func (r *Raft) describe() string {
	l := &r.log
	return fmt.Sprintf("group %d replica %d: %v of term %d; log base %d commit %d durable %d written %d last %d of term %d; handed out %d applied %d",
		r.group, r.self, r.role, r.currentTerm, l.base, l.commit, l.durable, l.written, l.last, l.lastTerm, r.delivery.handedOut, r.delivery.applied)
}

// CheckInvariants checks the whole state of the replica. Tests call it after
// every step. It may read the log.
func (r *Raft) CheckInvariants() error {
	for _, check := range [...]func() error{
		r.checkTail, r.checkPositions, r.checkMemberships, r.checkHeld, r.checkRole, r.checkProgress,
	} {
		if err := check(); err != nil {
			return fmt.Errorf("%w (%s)", err, r.describe())
		}
	}
	return nil
}

// checkTail checks the tail, which is the in-memory part of the log. It must
// have no gaps, end where the log ends, and hold all entries that are not yet
// durable. Its terms must never decrease.
func (r *Raft) checkTail() error {
	l := &r.log
	if l.tailFrom+Index(len(l.tail)) != l.last+1 {
		return fmt.Errorf("tail of %d entries from %d does not end at %d", len(l.tail), l.tailFrom, l.last)
	}
	// After a snapshot has reset the log, l.durable is 0 until the reset is on
	// disk. Meanwhile the tail may start right after l.base.
	if l.tailFrom > max(l.durable, l.base)+1 {
		return fmt.Errorf("tail starts at %d, but only %d is durable", l.tailFrom, l.durable)
	}
	bytes := 0
	for i := range l.tail {
		e := &l.tail[i]
		bytes += entryBytes(e)
		hasLowerTerm := i > 0 && e.Term < l.tail[i-1].Term
		if e.Index != l.tailFrom+Index(i) || hasLowerTerm {
			return fmt.Errorf("entry %d of term %d is at position %d of the tail, which starts at %d", e.Index, e.Term, i, l.tailFrom)
		}
	}
	if bytes != l.tailBytes {
		return fmt.Errorf("tail has %d bytes, but the counter says %d", bytes, l.tailBytes)
	}
	if n := len(l.tail); n > 0 && l.tail[n-1].Term != l.lastTerm {
		return fmt.Errorf("last entry has term %d, but lastTerm is %d", l.tail[n-1].Term, l.lastTerm)
	}
	return nil
}

// checkPositions checks that only committed and durable entries were handed out.
func (r *Raft) checkPositions() error {
	l, d := &r.log, &r.delivery
	if d.handedOut > max(l.base, min(l.commit, l.durable)) && d.handedOut > d.applied {
		return fmt.Errorf("entries were handed out that are not both committed and durable")
	}
	if d.handedOut > l.commit {
		return fmt.Errorf("entries were handed out that are not committed")
	}
	return nil
}

// checkMemberships checks that the indexes of the memberships increase and are within the log.
func (r *Raft) checkMemberships() error {
	s := r.memberships.stack
	for i := 1; i < len(s); i++ {
		isCommitted := s[i].Index <= r.log.commit && i > 1
		if s[i].Index <= s[i-1].Index || isCommitted {
			return fmt.Errorf("membership %d of %d is at index %d, after one at %d", i, len(s), s[i].Index, s[i-1].Index)
		}
	}
	if last := r.memberships.index(); last > r.log.last {
		return fmt.Errorf("membership at %d is after the end of the log", last)
	}
	return nil
}

// checkHeld checks the messages that are held back until a write is durable. Each must wait for a write that is in
// progress, or for the next write.
func (r *Raft) checkHeld() error {
	limit := r.disk.lastSeq
	if r.writePending() {
		limit++
	}
	for _, h := range r.disk.held {
		if h.seq > limit || h.seq <= r.disk.ackedSeq {
			return fmt.Errorf("%T to %d waits for write %d; the last acknowledged is %d, the last expected %d", h.m.Body, h.m.To, h.seq, r.disk.ackedSeq, limit)
		}
	}
	// Every write that was handed out and is not yet acknowledged must be tracked.
	if uint64(len(r.disk.pending)) != r.disk.lastSeq-r.disk.ackedSeq {
		return fmt.Errorf("%d writes in progress, but the acknowledged one is %d and the last %d", len(r.disk.pending), r.disk.ackedSeq, r.disk.lastSeq)
	}
	return nil
}

// checkRole checks that r.leader agrees with the role, and that a candidate or leader has voted for itself and is not
// suspect. As an exception, a candidate may be suspect during a recovery.
func (r *Raft) checkRole() error {
	switch r.role {
	case Candidate, Leader:
		if r.votedFor != r.self {
			return fmt.Errorf("a candidate or leader has voted for %d", r.votedFor)
		}
		if r.suspicion.on && !(r.role == Candidate && r.recovering()) {
			return fmt.Errorf("a candidate or leader is suspect")
		}
	}
	if (r.role == Leader) != (r.leader == r.self) {
		return fmt.Errorf("role and known leader %d contradict each other", r.leader)
	}
	return nil
}

// checkProgress checks that no follower is recorded as being ahead of the leader, and that the byte counts are right.
func (r *Raft) checkProgress() error {
	if r.leading == nil {
		return nil
	}
	for i := range r.leading.progress {
		p := &r.leading.progress[i]
		if p.match > r.log.last || p.next <= p.match || p.next > r.log.last+1 {
			return fmt.Errorf("follower %d: match %d, next %d", p.member.Replica, p.match, p.next)
		}
		bytes := 0
		for _, m := range p.window.messages {
			bytes += m.bytes
		}
		if bytes != p.window.bytes || len(p.window.messages) > r.options.MaxInflightMessages {
			return fmt.Errorf("follower %d: window of %d messages has %d bytes, but the counter says %d", p.member.Replica, len(p.window.messages), bytes, p.window.bytes)
		}
	}
	if r.leading.pendingBytes < 0 {
		return fmt.Errorf("pending bytes are %d", r.leading.pendingBytes)
	}
	return nil
}
