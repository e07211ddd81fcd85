package raft

import "fmt"

// suspicion tracks the repair of a suspect replica. A replica is suspect if it finds at startup that its log may have
// lost entries that it had acknowledged. Until the log is repaired, the replica neither votes nor campaigns, and it
// marks its replies so that they count towards no quorum.
//
// The log is repaired when it durably matches the log of a current leader through that leader's last index. To be sure
// that the leader is current, the replica sends it a ReadIndexRequest with suspectRequestBit set. The leader replies
// with its last index, after a majority without this replica has confirmed its leadership. That index covers the
// leader's commitIndex, and every entry that this replica can have acknowledged to that leader before the restart. So
// after the repair, even a delayed acknowledgement from before the restart is correct.
//
// Safety rests on the rule that a suspect replica does not vote. The leader
// that repairs the log was elected by a majority without this replica. So for
// each entry that was committed with this replica's help, one of that leader's
// voters still has the entry. Ignoring the replica's acknowledgements is only
// a second safeguard, and not enough by itself: a reply from before the loss
// that arrives out of order can make the leader count the replica again too
// early.
type suspicion struct {
	// on is true while the replica is suspect.
	on bool
	// requestID is the ID of the request to the current leader, or 0 if none was sent.
	requestID uint64
	// target is the index with which the leader has replied, or 0 if there is no reply yet.
	target Index
	// matchIndex is the index through which the log is known to match the current leader's.
	matchIndex Index
}

// forgetLeader discards the answers of an earlier leader.
func (s *suspicion) forgetLeader() {
	s.requestID = 0
	s.target = 0
	s.matchIndex = 0
}

// recordMatch records that the log equals the current leader's through i.
func (s *suspicion) recordMatch(i Index) { s.matchIndex = max(s.matchIndex, i) }

// requestRepairTarget asks the leader how far a suspect log must be repaired. It is called whenever the leader sends
// entries, a heartbeat or a snapshot, and repeats the request until the leader replies.
func (r *Raft) requestRepairTarget() {
	s := &r.suspicion
	if !s.on || s.target != 0 {
		return
	}
	if s.requestID == 0 {
		s.requestID = r.forwarded.newID() | suspectRequestBit
	}
	r.send(r.leader, &ReadIndexRequest{ID: s.requestID})
}

func (r *Raft) handleRepairTarget(b *ReadIndexReply) {
	if s := &r.suspicion; s.on && b.ID == s.requestID && b.Index > 0 {
		s.target = b.Index
		r.maybeTrustLog()
	}
}

// maybeTrustLog ends the suspicion once the log is durably repaired.
func (r *Raft) maybeTrustLog() {
	s := &r.suspicion
	if s.on && s.target != 0 && s.matchIndex >= s.target && r.log.durable >= s.target {
		s.on = false
	}
}

// checkLogLoss compares the log with the index that this replica has acknowledged to the leader. Acknowledged entries
// were durable, so if they are missing, the log has suffered a loss that was not detected at startup.
func (r *Raft) checkLogLoss(acknowledged Index) error {
	if r.suspicion.on || acknowledged <= r.log.last {
		return nil
	}
	return fmt.Errorf("%w: the leader has an acknowledgement of entry %d, the log ends at %d", ErrLogCut, acknowledged, r.log.last)
}

// updateSuspect records at the leader whether a follower is suspect. A newly suspect follower may have lost entries
// that it had acknowledged, so its matchIndex is reset. matchIndex is also reset if a follower that is already suspect
// refuses an entry that it has acknowledged during the repair, because it has then lost entries again.
func (r *Raft) updateSuspect(p *progress, b *AppendEntriesReply) {
	refusesAcknowledged := !b.Success && b.RejectedPrev <= p.match
	if b.Suspect && (!p.suspect || refusesAcknowledged) {
		p.match = 0
		if p.state == Replicate {
			p.probe(p.next)
		}
	}
	p.suspect = b.Suspect
}
