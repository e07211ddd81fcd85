package raft

// delivery tracks the committed entries that have been handed out for applying: returned in a Ready to the driver, the
// caller that does the replica's I/O.
type delivery struct {
	// handedOut is the last index that has been handed out, or that the state machine already contained.
	handedOut Index
	// applied is the last index that the driver has reported with Applied.
	applied Index

	// batches lists the batches that are handed out but not yet applied.
	batches []deliveredBatch
	// bytes is the total size of batches. Options.MaxUnappliedBytes limits it.
	bytes int
}

// deliveredBatch describes the batch of entries in one Ready.Committed.
type deliveredBatch struct {
	last  Index
	bytes int
	// ownBytes is the size of the entries that this replica appended as the leader
	// of deliveredBatch.term. They count towards leadership.pendingBytes until they
	// are applied.
	ownBytes int
	term     Term
}

// advanceCommit raises commitIndex to the highest entry that is durable on a quorum, if that entry is from the leader's
// own term. Section 5.4.2: entries of earlier terms are not committed by counting replicas, but indirectly, by a later
// entry of the current term.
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
	r.memberships.compact(n)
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
		r.memberships.compact(commit)
	}
}

// deliverable returns the index through which entries may be applied. They
// must be committed, and also durable at this replica. Otherwise, after a
// crash, the state machine could be ahead of the log.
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
	bytesMax := min(r.options.MaxApplyBytes, r.options.MaxUnappliedBytes-d.bytes)
	es, err := r.log.entries(d.handedOut+1, r.deliverable()+1, bytesMax)
	if err != nil || len(es) == 0 {
		// The log store has failed, and reports that itself. Retry at the next tick.
		r.readFailed = true
		return nil
	}
	b := deliveredBatch{last: es[len(es)-1].Index, term: r.currentTerm}
	for i := range es {
		size := entryBytes(&es[i])
		b.bytes += size
		if r.leading != nil && es[i].Index >= r.leading.termStart {
			b.ownBytes += size
		}
	}
	d.handedOut = b.last
	d.bytes += b.bytes
	d.batches = append(d.batches, b)
	r.log.trimTail(d.handedOut)
	return es
}

// Applied reports that the state machine has applied all entries through i, which lets Ready hand out more. Calling it
// late is safe and only delays further entries. Applied panics if i was never handed out.
func (r *Raft) Applied(i Index) {
	d := &r.delivery
	if i > d.handedOut {
		panicInvariant("group %d replica %d: entry %d is reported as applied, but the last one handed out is %d", r.group, r.self, i, d.handedOut)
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
			r.leading.pendingBytes -= b.ownBytes
		}
	}
	d.batches = dropFront(d.batches, n)
}

// skipTo records that a snapshot has moved the state machine to index i. Entries that
// were handed out before must not be applied any more.
func (r *Raft) skipTo(i Index) {
	if r.replacesState(i) {
		r.delivery = delivery{handedOut: i, applied: i}
	}
}
