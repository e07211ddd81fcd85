package raft

import "fmt"

// TransferLeadership transfers leadership to another voter (thesis section 3.10).
// The leader refuses new proposals until the target has the whole log, and then
// tells it to campaign at once. If the target does not become leader within an
// election timeout, this replica accepts proposals again. A target that was slow
// to catch up gets up to three election timeouts.
func (r *Raft) TransferLeadership(to ReplicaID) error {
	if r.role != Leader {
		return ErrNotLeader
	}
	l := r.leading
	p := l.find(to)
	if p == nil || p.suspect || !containsReplica(r.memberships.current().Voters, to) {
		return fmt.Errorf("%w: %d is not another voter with an intact log", ErrUnknownReplica, to)
	}
	if p.damage > r.damage {
		return fmt.Errorf("%w: the data of replica %d is damaged", ErrNotCaughtUp, to)
	}
	if l.transferee == to {
		return nil
	}
	r.Wake()
	l.transferee = to
	l.transferElapsed = 0
	l.transferTimeout = r.options.ElectionTicks
	l.timeoutNowSent = false
	r.continueTransfer(p)
	r.afterStep()
	return nil
}

// continueTransfer tells the target of a transfer to campaign, once the target
// has the whole log. Voters grant this candidate their votes although there is
// a live leader.
func (r *Raft) continueTransfer(p *progress) {
	l := r.leading
	if l.transferee != p.member.Replica || l.timeoutNowSent || p.suspect || p.match != r.log.last {
		return
	}
	l.timeoutNowSent = true
	// The target may need as long for its vote as it did for the entries. Any proposal in that time would make it lose.
	l.transferTimeout += 2 * max(l.transferElapsed, 0)
	r.send(l.transferee, &TimeoutNow{Acknowledged: p.match})
}

func (r *Raft) tickTransfer() {
	l := r.leading
	if l.transferee == 0 {
		return
	}
	l.transferElapsed++
	if l.transferElapsed >= l.transferTimeout {
		l.transferee = 0
	}
}

// handleTimeoutNow campaigns at once. Only the leader may ask for it.
func (r *Raft) handleTimeoutNow(m *Message, b *TimeoutNow) error {
	if m.From != r.leader {
		return fmt.Errorf("%w: TimeoutNow from %d, which is not the leader", ErrUnknownReplica, m.From)
	}
	if err := r.checkLogLoss(b.Acknowledged); err != nil {
		return err
	}
	if r.mayCampaign() {
		r.campaign(true /* transfer */)
	}
	return nil
}

// handOver ends the leadership of a replica that is no longer a voter (section 6:
// it steps down once the new configuration is committed). It tells the voter with
// the longest log to campaign, so that the group does not have to wait for an
// election timeout.
func (r *Raft) handOver() {
	var best *progress
	for i := range r.leading.progress {
		p := &r.leading.progress[i]
		if !p.suspect && containsReplica(r.memberships.current().Voters, p.member.Replica) && (best == nil || p.match > best.match) {
			best = p
		}
	}
	if best != nil {
		r.send(best.member.Replica, &TimeoutNow{Acknowledged: best.match})
	}
	r.becomeFollower(r.currentTerm, 0)
}
