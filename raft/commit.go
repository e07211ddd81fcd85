package raft

// delivery tracks what was handed out to the state machine.
type delivery struct {
	handedOut Index // handed out through here, or in the state machine already
	applied   Index // reported with Applied through here

	batches []delivered // handed out and not yet applied
	bytes   int         // of all batches; limited by Options.MaxUnappliedBytes
}

// delivered is one Ready.Committed.
type delivered struct {
	last  Index
	bytes int
	// own is the part of bytes that this replica accepted as the leader of term,
	// and that it counts in pendingBytes.
	own  int
	term Term
}

// advanceCommit commits what a quorum has made durable, provided that it reaches
// the leader's own term. Section 5.4.2: entries of earlier terms are not
// committed by counting replicas, but indirectly, by a later entry of the current
// term.
func (r *Raft) advanceCommit() {
	if r.role != Leader {
		return
	}
	n := Index(r.memberships.current().quorumValue(func(id ReplicaID) uint64 {
		return uint64(r.matchOf(id))
	}))
	if n <= r.log.commit || n < r.leading.termStart {
		return
	}
	r.log.commit = n
	r.memberships.settle(n)
	r.leading.due = true
	r.afterCommit()
}

// matchOf returns the index through which a replica counts for commitment. Only
// durable entries count, at the leader too.
func (r *Raft) matchOf(id ReplicaID) Index {
	if id == r.self {
		return r.log.durable
	}
	if p := r.leading.find(id); p != nil && !p.suspect {
		return p.match
	}
	return 0
}

// committedOwnTerm reports whether the leader has committed an entry of its own
// term. From then on it knows what is committed (section 8).
func (r *Raft) committedOwnTerm() bool {
	return r.leading != nil && r.log.commit >= r.leading.termStart
}

// followCommit raises a follower's commitIndex.
func (r *Raft) followCommit(commit Index) {
	if commit > r.log.commit {
		r.log.commit = commit
		r.memberships.settle(commit)
	}
}

// deliverable is the index through which entries may be applied. They must be
// committed, and durable at this replica, so that its log never ends before its
// state machine's position.
func (r *Raft) deliverable() Index { return min(r.log.commit, r.log.durable) }

func (r *Raft) canDeliver() bool {
	return r.delivery.handedOut < r.deliverable() && r.delivery.bytes < r.options.MaxUnappliedBytes && !r.readFailed &&
		r.Applies()
}

// takeCommitted returns the next committed entries.
func (r *Raft) takeCommitted() []Entry {
	if !r.canDeliver() {
		return nil
	}
	d := &r.delivery
	room := min(r.options.MaxApplyBytes, r.options.MaxUnappliedBytes-d.bytes)
	es, err := r.log.entries(d.handedOut+1, r.deliverable()+1, room)
	if err != nil || len(es) == 0 {
		// The store has failed or will report so soon. Retry at the next tick.
		r.readFailed = true
		return nil
	}
	b := delivered{last: es[len(es)-1].Index, term: r.currentTerm}
	for i := range es {
		size := entryBytes(&es[i])
		b.bytes += size
		if r.leading != nil && es[i].Index >= r.leading.termStart {
			b.own += size
		}
	}
	d.handedOut = b.last
	d.bytes += b.bytes
	d.batches = append(d.batches, b)
	r.log.forget(d.handedOut)
	return es
}

// Applied reports that the state machine has applied all entries through i, which
// makes room for more. A late call only causes delay. Applied panics if i was
// never handed out.
func (r *Raft) Applied(i Index) {
	d := &r.delivery
	if i > d.handedOut {
		violated("group %d replica %d: entry %d is reported as applied, but the last one handed out is %d", r.group, r.self, i, d.handedOut)
	}
	if i <= d.applied {
		return
	}
	d.applied = i
	n := 0
	for ; n < len(d.batches) && d.batches[n].last <= i; n++ {
		b := d.batches[n]
		d.bytes -= b.bytes
		if r.leading != nil && b.term == r.currentTerm {
			r.leading.pendingBytes -= b.own
		}
	}
	d.batches = dropFront(d.batches, n)
}

// skipTo records that a snapshot has moved the state machine to i. Entries that
// were handed out before must not be applied any more.
func (r *Raft) skipTo(i Index) {
	if r.replacesState(i) {
		r.delivery = delivery{handedOut: i, applied: i}
	}
}
