package raft

// lease tracks the period in which no other leader can be elected
// (Options.LeaseReads). Each heartbeat starts a read round, which followers
// confirm in their replies. A follower grants no vote for ElectionTicks after
// it has received a heartbeat. So once a quorum has confirmed a round, no
// other candidate can win until almost ElectionTicks after the round started.
type lease struct {
	// now counts the ticks since this replica became leader.
	now int
	// rounds lists the unconfirmed rounds, oldest first.
	rounds []leaseRound
	// startTick is the tick at which the last confirmed round started.
	startTick int
	// held is true once a round has been confirmed.
	held bool
	// waived is true if the leader has given up its lease for the rest of the
	// term, because it has told another replica to take over.
	waived bool
}

type leaseRound struct {
	round     uint64
	startTick int
}

// leaseSlack is the safety margin, in ticks, between the end of a lease and the time when followers may vote again. One
// tick allows for a follower that ticks right after it receives the message, one for a leader that is about to tick,
// and one for clock drift.
const leaseSlack = 3

func (r *Raft) beginLeaseRound() {
	if !r.options.LeaseReads {
		return
	}
	reads := &r.leading.reads
	reads.round++
	reads.lease.rounds = append(reads.lease.rounds, leaseRound{reads.round, reads.lease.now})
	if n := len(reads.lease.rounds); n > r.options.ElectionTicks {
		// Drop the rounds that are too old to extend the lease.
		reads.lease.rounds = dropFront(reads.lease.rounds, n-r.options.ElectionTicks)
	}
}

// confirmThrough renews the lease, because a quorum has confirmed all rounds up to the given one.
func (l *lease) confirmThrough(round uint64) {
	n := 0
	for n < len(l.rounds) && l.rounds[n].round <= round {
		l.startTick = l.rounds[n].startTick
		l.held = true
		n++
	}
	l.rounds = dropFront(l.rounds, n)
}

func (r *Raft) tickLease() {
	if r.leading != nil {
		r.leading.reads.lease.now++
	}
}

// LeaseRead returns the index that a read has to wait for, without asking the
// followers, if the leader holds a lease. Before the call, the driver must have
// delivered all ticks that are due by a monotonic clock. It must call LeaseRead
// again after the wait and before it answers the read, because the lease may have
// expired during a pause.
func (r *Raft) LeaseRead() (Index, bool) {
	if !r.options.LeaseReads || r.asleep || !r.committedOwnTerm() {
		return 0, false
	}
	l := &r.leading.reads.lease
	if l.waived || !l.held || l.now-l.startTick > r.options.ElectionTicks-leaseSlack {
		return 0, false
	}
	return r.log.commit, true
}
