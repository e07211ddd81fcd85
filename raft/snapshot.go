package raft

// requestSnapshot asks the driver to stream a snapshot to a follower whose next
// entry has been compacted away (section 7).
func (r *Raft) requestSnapshot(p *progress) {
	p.probe(p.next)
	p.state = Snapshot
	p.snapshotRequested = true
	r.out.snapshots = append(r.out.snapshots, p.member)
}

// SetSnapshotLearners says whether a leader sends a snapshot to a learner with an empty log, even if its own log has all
// entries, unless these fit into one message. The driver can then limit and pause all large copies in one place. It
// is off at the start. A damaged leader sends its log in any case, because its state may yield no snapshot.
func (r *Raft) SetSnapshotLearners(on bool) { r.snapshotLearners = on }

// prefersSnapshots reports whether a new learner gets a snapshot instead of a long log.
func (r *Raft) prefersSnapshots() bool { return r.snapshotLearners && r.damage == Whole }

// SnapshotDone reports the end of a stream that Ready.Snapshots asked for. If ok
// is true, the follower has installed the snapshot at index, and replication
// continues after it. Otherwise the core asks for another stream at the next
// heartbeat.
func (r *Raft) SnapshotDone(to ReplicaID, index Index, ok bool) {
	if r.leading == nil {
		return
	}
	p := r.leading.find(to)
	if p == nil {
		return
	}
	p.repairing = false
	if p.state != Snapshot {
		return
	}
	if !ok {
		p.snapshotRequested = false
		return
	}
	p.probe(min(index, r.log.last) + 1)
	r.leading.due = true
}

// maybeEndSnapshot moves a follower from state Snapshot to Replicate once our log
// has its next entry. It does not matter how the follower has caught up.
func (r *Raft) maybeEndSnapshot(p *progress) {
	skipsLog := p.awaitsFirstSnapshot() && r.prefersSnapshots()
	if p.state == Snapshot && p.match+1 >= r.log.firstIndex() && !skipsLog {
		p.probe(p.match + 1)
		p.state = Replicate
	}
}

// WantsSnapshot reports whether a snapshot would advance this replica's state
// or repair it. The arguments are the sender, the term in which the sender
// leads, and the snapshot's last index. The driver calls WantsSnapshot before
// it installs a snapshot, and passes the InstallSnapshot message to Step only
// if it has installed the state. Between the two calls, the replica must not
// process any other input.
func (r *Raft) WantsSnapshot(from ReplicaID, term Term, index Index) bool {
	return !r.memberships.current().isLost(from) && r.replacesState(index) && (r.role != Leader || term > r.currentTerm)
}

// handleInstallSnapshot handles a snapshot that the driver has installed durably.
func (r *Raft) handleInstallSnapshot(m *Message, b *InstallSnapshot) error {
	hasOtherLeader := r.leader != 0 && r.leader != m.From
	if r.role == Leader || hasOtherLeader {
		r.adoptSnapshot(b.Snapshot)
		return nil
	}
	r.becomeFollower(m.Term, m.From)
	r.heardLeader()
	r.requestRepairTarget()
	r.adoptSnapshot(b.Snapshot)
	// Entries that are committed here are in every leader's log.
	match := max(b.Snapshot.Index, r.log.commit)
	r.suspicion.recordMatch(match)
	r.sendAfter(r.seqCovering(match), m.From, &AppendEntriesReply{Success: true, MatchIndex: match, Suspect: r.suspicion.on})
	r.maybeTrustLog()
	return nil
}

// adoptSnapshot aligns log and commitIndex with an installed state. If the log
// durably has the snapshot's last entry, the entries after it are kept (figure
// 13, step 6). Otherwise the log is emptied and continues after the snapshot.
func (r *Raft) adoptSnapshot(s SnapshotMark) {
	r.skipTo(s.Index)
	if r.damage != Whole {
		r.memberships.initFromSnapshot(s)
	}
	switch {
	case s.Index < r.log.commit || s.Index == r.log.base:
		// The log has these entries, or a pending reset covers them.
	case s.Index <= r.log.durable && r.log.matches(s.Index, s.Term):
		r.followCommit(s.Index)
	case r.role == Leader:
		// A leader never changes its log. It will commit these entries itself.
	default:
		r.resetLog(s)
	}
}

// resetLog empties the log and makes it continue after s, with the next write.
func (r *Raft) resetLog(s SnapshotMark) {
	r.log.reset(s.Index, s.Term)
	r.disk.entriesReplaced(0)
	r.disk.forgetAcknowledgements(s.Index)
	r.disk.reset = &s
	r.memberships.stack = []IndexedMembership{{Index: s.Index, Term: s.Term, Membership: s.Membership}}
}
