package raft

import "fmt"

// handleAppendEntries implements the receiver of AppendEntries (figure 2, section
// 5.3).
func (r *Raft) handleAppendEntries(m *Message, a *AppendEntries) error {
	if r.role == Leader {
		return fmt.Errorf("%w: replica %d claims to lead term %d, and so does this one", ErrTwoLeaders, m.From, m.Term)
	}
	if r.leader != 0 && r.leader != m.From {
		return fmt.Errorf("%w: replica %d claims to lead term %d, and so does replica %d", ErrTwoLeaders, m.From, m.Term, r.leader)
	}
	r.becomeFollower(m.Term, m.From)
	r.heardLeader()
	if err := r.checkLogLoss(a.Acknowledged); err != nil {
		return err
	}
	if err := r.checkCommittedTerm(a.PrevLogIndex, a.PrevLogTerm); err != nil {
		return err
	}
	r.requestRepairTarget()
	r.neededFrom = a.NeededFrom

	if !r.hasPrev(a) {
		r.refuseAppend(m.From, a)
		return nil
	}
	lastNew := a.PrevLogIndex + Index(len(a.Entries))
	if err := r.mergeEntries(a); err != nil {
		return err
	}
	r.suspicion.recordMatch(lastNew)
	// Figure 2: commitIndex = min(leaderCommit, index of last new entry). The last
	// new entry is the last one of this message. Our log may have further entries,
	// but they may differ from the leader's.
	r.followCommit(min(a.LeaderCommit, lastNew))
	r.acknowledgeAppend(m.From, a, lastNew)
	r.maybeTrustLog()
	return nil
}

// hasPrev reports whether our log has the entry at PrevLogIndex with
// PrevLogTerm, which is the consistency check of section 5.3. Committed
// entries, compacted or not, are in every leader's log (Leader Completeness),
// and checkCommittedTerm has verified that as far as it can.
func (r *Raft) hasPrev(a *AppendEntries) bool {
	return a.PrevLogIndex <= r.log.commit || r.log.matches(a.PrevLogIndex, a.PrevLogTerm)
}

// refuseAppend refuses an AppendEntries and tells the leader where the logs diverge: at the first entry of the
// conflicting term, or at the end of our log if it is too short.
func (r *Raft) refuseAppend(to ReplicaID, a *AppendEntries) {
	reply := &AppendEntriesReply{RejectedPrev: a.PrevLogIndex, ConflictIndex: r.log.last + 1, ReadRound: a.ReadRound, Suspect: r.suspicion.on}
	if t, err := r.log.term(a.PrevLogIndex); err == nil {
		reply.ConflictTerm = t
		reply.ConflictIndex = r.log.firstOfTerm(r.log.commit, a.PrevLogIndex, t)
	}
	r.send(to, reply)
}

// mergeEntries appends the new entries. It skips entries that the log has already,
// so that a late or repeated message does not truncate the log. From the first
// conflict on, the leader's entries replace ours.
func (r *Raft) mergeEntries(a *AppendEntries) error {
	shared, err := r.countShared(a.Entries)
	if err != nil {
		return err
	}
	if err := r.checkFingerprint(a, shared); err != nil {
		return err
	}
	if shared == len(a.Entries) {
		return nil
	}
	if first := &a.Entries[shared]; first.Index <= r.log.last {
		prevTerm := a.PrevLogTerm
		if shared > 0 {
			prevTerm = a.Entries[shared-1].Term
		}
		r.truncateLog(first.Index-1, prevTerm)
	}
	r.appendFromLeader(a.Entries[shared:])
	return nil
}

// countShared returns how many of the leader's entries the log has already, or has committed and compacted.
func (r *Raft) countShared(es []Entry) (int, error) {
	for i := range es {
		e := &es[i]
		if e.Index > r.log.last {
			return i, nil
		}
		if e.Index <= r.log.commit {
			if err := r.checkCommittedTerm(e.Index, e.Term); err != nil {
				return 0, err
			}
			continue
		}
		storedTerm, err := r.log.term(e.Index)
		if err != nil {
			return 0, fmt.Errorf("raft: group %d replica %d: read entry %d: %w", r.group, r.self, e.Index, err)
		}
		if storedTerm != e.Term {
			return i, nil
		}
	}
	return len(es), nil
}

// truncateLog removes the entries after last, which conflict with the leader's
// log. Their memberships are undone (thesis section 4.1), and writes in progress
// no longer count as making that part of the log durable.
func (r *Raft) truncateLog(last Index, lastTerm Term) {
	r.log.truncate(last, lastTerm)
	r.disk.entriesReplaced(last)
	r.memberships.truncate(last)
}

// appendFromLeader appends a leader's entries. A membership is in effect as
// soon as it is in the log (section 6). The method admit has already checked
// that the membership entries decode.
func (r *Raft) appendFromLeader(es []Entry) {
	r.log.append(es...)
	for i := range es {
		if es[i].Kind == EntryMembership {
			m, err := decodeEntryMembership(&es[i])
			if err != nil {
				panicInvariant("group %d replica %d: admitted entry %d does not decode: %v", r.group, r.self, es[i].Index, err)
			}
			r.memberships.push(IndexedMembership{Index: es[i].Index, Term: es[i].Term, Membership: m})
		}
	}
}

// acknowledgeAppend replies with success. The reply to new entries waits until
// they are durable. The reply to a heartbeat leaves at once and reports what is
// durable already.
func (r *Raft) acknowledgeAppend(to ReplicaID, a *AppendEntries, lastNew Index) {
	reply := &AppendEntriesReply{Success: true, MatchIndex: lastNew, ReadRound: a.ReadRound, Suspect: r.suspicion.on}
	if len(a.Entries) > 0 {
		r.sendAfter(r.seqCovering(lastNew), to, reply)
		return
	}
	// Our committed entries count without a comparison, but only as far as the leader has committed too. If we have
	// diverged, it must not commit its own entries on our word.
	reply.MatchIndex = min(r.log.durable, max(lastNew, min(r.log.commit, a.LeaderCommit)))
	reply.Asleep = a.Sleep && r.fallAsleep(a)
	r.send(to, reply)
}
