package raft

import (
	"fmt"
	"slices"
)

// maxFailedCampaigns is the number of failed campaigns after which the range
// of the election timeout stops growing. The timeout is drawn from [E, E +
// (1+failedCampaigns)*E), where E is Options.ElectionTicks.
const maxFailedCampaigns = 3

// election holds the election timer and the votes of the current campaign.
type election struct {
	// elapsed counts the ticks since the timer was reset. A campaign starts when it reaches timeout.
	elapsed int
	timeout int
	// sinceLeader counts the ticks since the last message from a leader, or since the replica started.
	sinceLeader int
	// failedCampaigns counts the campaigns since a leader was last known.
	failedCampaigns int

	// granted and refused list the voters that have answered in the current campaign.
	granted []ReplicaID
	refused []ReplicaID
	// transfer is true if the previous leader requested this campaign with TimeoutNow.
	transfer bool
	// ownVoteSeq is the sequence number of the write that makes our own vote durable, or 0 once the vote is counted.
	ownVoteSeq uint64

	// lateVotes holds the votes granted to us in lateVotesTerm, after we have
	// given up the campaign of that term. Late votes still count as long as we
	// are in that term and it has no leader. Otherwise no leader could be elected
	// if messages take longer than a campaign.
	lateVotes     []ReplicaID
	lateVotesTerm Term
}

// resetElectionTimer draws a new random timeout, so that votes rarely split
// (section 5.2). After failed campaigns the range is wider.
func (r *Raft) resetElectionTimer() {
	minTicks := r.options.ElectionTicks
	r.election.elapsed = 0
	r.election.timeout = minTicks + r.rand(minTicks*(1+min(r.election.failedCampaigns, maxFailedCampaigns)))
}

// heardLeader records that a message from the current leader has arrived.
func (r *Raft) heardLeader() {
	r.election.sinceLeader = 0
	r.election.failedCampaigns = 0
	r.resetElectionTimer()
}

func (r *Raft) tickFollower() {
	r.election.sinceLeader++
	if r.isStoringVote() {
		return
	}
	r.election.elapsed++
	if r.election.elapsed < r.election.timeout {
		return
	}
	if r.mayCampaign() {
		r.preCampaign()
		return
	}
	// Nothing was heard for an election timeout: the leader is unknown now.
	r.becomeFollower(r.currentTerm, 0)
	r.resetElectionTimer()
}

// isStoringVote reports whether an election waits for this replica's disk, because its vote is not durable yet.
// Until then, the replica neither begins nor supports another campaign. Pre-votes need no write, so with slow disks each
// campaign would otherwise end the previous one before its votes are sent.
func (r *Raft) isStoringVote() bool {
	return r.leader == 0 && r.votedFor != 0 && r.disk.hardSeq > r.disk.ackedSeq
}

// mayCampaign reports whether this replica may start an election. A suspect
// replica may not, because its log may have lost entries. The replica must be a voter in the
// current membership, or in an earlier one that takes effect again if the log
// is truncated. Thesis section 4.2.2: a server that is not part of its own
// latest configuration must still start elections, because until that
// configuration is committed it may be the only one that can win. Its own vote
// does not count then.
func (r *Raft) mayCampaign() bool {
	return !r.suspicion.on && r.memberships.isVoterInAny(r.self)
}

// hasLiveLeader reports whether to ignore candidates because there is a live leader
// (thesis section 4.2.3).
func (r *Raft) hasLiveLeader() bool {
	return r.role == Leader || (r.leader != 0 && r.election.sinceLeader < r.options.ElectionTicks)
}

// Campaign starts an election now, as if the election timeout had elapsed. It has no effect on a leader, a learner, a
// suspect replica, or one that is still storing its vote in an election.
func (r *Raft) Campaign() {
	r.Wake()
	if r.role != Leader && r.mayCampaign() && !r.isStoringVote() {
		r.preCampaign()
	}
	r.afterStep()
}

// LeaderLost reports that the leader's node is dead or has restarted. The replica wakes up, stops ignoring candidates,
// and campaigns within half an election timeout. The delay is random, so that followers do not campaign at the same
// time.
func (r *Raft) LeaderLost() {
	r.wake(0)
	if r.role != Follower || r.leader == 0 {
		return
	}
	r.becomeFollower(r.currentTerm, 0)
	r.election.elapsed = 0
	r.election.timeout = 1 + r.rand(max(1, r.options.ElectionTicks/2))
	r.afterStep()
}

// preCampaign asks whether this replica would win an election, without raising
// anyone's term (thesis section 9.6).
func (r *Raft) preCampaign() {
	if r.role == Candidate {
		r.election.lateVotes = append(r.election.lateVotes[:0], r.election.granted...)
		r.election.lateVotesTerm = r.currentTerm
	}
	r.becomeFollower(r.currentTerm, 0)
	r.role = PreCandidate
	r.election.failedCampaigns++
	r.resetElectionTimer()
	r.election.granted = r.election.granted[:0]
	r.election.refused = r.election.refused[:0]
	r.election.transfer = false
	r.election.ownVoteSeq = 0
	r.askForVotes(r.currentTerm+1, true /* preVote */)
	r.countVote(r.self, true /* granted */)
}

// campaign starts an election (section 5.2): the replica enters a new term and
// votes for itself. Its vote must be durable before it counts, and before others
// are asked. Otherwise the replica could crash and campaign again in the same
// term, with a shorter log.
func (r *Raft) campaign(transfer bool) {
	r.becomeFollower(r.currentTerm, 0)
	r.role = Candidate
	r.setHardState(r.currentTerm+1, r.self)
	r.resetElectionTimer()
	r.election.granted = r.election.granted[:0]
	r.election.refused = r.election.refused[:0]
	r.election.transfer = transfer
	r.election.ownVoteSeq = r.disk.hardSeq
	r.askForVotes(r.currentTerm, false /* preVote */)
}

func (r *Raft) askForVotes(term Term, preVote bool) {
	for _, m := range r.memberships.current().All() {
		if m.Replica == r.self || !r.memberships.current().IsVoter(m.Replica) {
			continue
		}
		b := &RequestVote{PreVote: preVote, Transfer: r.election.transfer, LastLogIndex: r.log.last, LastLogTerm: r.log.lastTerm}
		if preVote {
			r.sendNow(m.Replica, term, b)
		} else {
			r.send(m.Replica, b)
		}
	}
}

// handleRequestVote grants at most one vote per term, to a candidate whose log is
// at least as up-to-date as ours (sections 5.2, 5.4.1).
func (r *Raft) handleRequestVote(m *Message, b *RequestVote) {
	// A candidate without all our committed entries cannot win, unless it has diverged (see divergence.go). Then it
	// alone should stop, instead of all its followers.
	hasCommitted := b.LastLogIndex >= r.log.commit
	granted := r.mayVote(m, b) && r.log.isUpToDate(b.LastLogIndex, b.LastLogTerm) && hasCommitted
	if b.PreVote {
		if r.isStoringVote() {
			// A refusal could make the sender a follower, which no longer counts late votes.
			return
		}
		term := r.currentTerm
		if granted {
			term = m.Term
		}
		// If our term is still 0, send no refusal, because a message cannot carry term
		// 0. Silence has the same effect.
		if term > 0 {
			r.sendNow(m.From, term, &RequestVoteReply{PreVote: true, Granted: granted})
		}
		return
	}
	if granted {
		r.setHardState(r.currentTerm, m.From)
		r.resetElectionTimer()
	}
	r.send(m.From, &RequestVoteReply{Granted: granted})
}

// mayVote reports whether this replica could grant the vote, apart from comparing
// logs. A replica that does not know any members cannot. A learner can, because
// the candidate may know that it has become a voter.
func (r *Raft) mayVote(m *Message, b *RequestVote) bool {
	switch {
	case r.suspicion.on || r.memberships.current().Epoch == 0:
		return false
	case !b.Transfer && r.hasLiveLeader():
		return false
	case b.PreVote:
		return m.Term > r.currentTerm
	}
	return m.Term == r.currentTerm && r.role != Leader && (r.votedFor == 0 || r.votedFor == m.From)
}

// handleRequestVoteReply counts a vote for the current campaign.
func (r *Raft) handleRequestVoteReply(m *Message, b *RequestVoteReply) error {
	term, role := r.currentTerm, Candidate
	if b.PreVote {
		role = PreCandidate
		if b.Granted {
			// A granted pre-vote carries the term in which we would campaign.
			term++
		}
	}
	isLate := !b.PreVote && b.Granted && r.role == PreCandidate && m.Term == r.currentTerm && m.Term == r.election.lateVotesTerm
	if !isLate && (r.role != role || m.Term != term) {
		// The reply belongs to an earlier campaign.
		return nil
	}
	if !r.memberships.current().IsVoter(m.From) {
		return fmt.Errorf("%w: vote from %d, which is not a voter", ErrUnknownReplica, m.From)
	}
	if isLate {
		r.countLateVote(m.From)
	} else {
		r.countVote(m.From, b.Granted)
	}
	return nil
}

// countLateVote counts a vote in the current term that arrived after its campaign
// was given up.
func (r *Raft) countLateVote(from ReplicaID) {
	e := &r.election
	if !slices.Contains(e.lateVotes, from) {
		e.lateVotes = append(e.lateVotes, from)
	}
	if r.memberships.current().hasQuorum(func(id ReplicaID) bool { return slices.Contains(e.lateVotes, id) }) {
		r.role = Candidate
		r.becomeLeader(e.lateVotes)
	}
}

// countOwnVote counts our vote for ourselves once it is durable.
func (r *Raft) countOwnVote() {
	e := &r.election
	if r.role == Candidate && e.ownVoteSeq != 0 && e.ownVoteSeq <= r.disk.ackedSeq {
		e.ownVoteSeq = 0
		r.countVote(r.self, true /* granted */)
	}
}

func (r *Raft) countVote(from ReplicaID, granted bool) {
	e := &r.election
	if slices.Contains(e.granted, from) || slices.Contains(e.refused, from) {
		return
	}
	if granted {
		e.granted = append(e.granted, from)
	} else {
		e.refused = append(e.refused, from)
	}
	members := r.memberships.current()
	won := members.hasQuorum(func(id ReplicaID) bool { return slices.Contains(e.granted, id) })
	canStillWin := members.hasQuorum(func(id ReplicaID) bool { return !slices.Contains(e.refused, id) })
	switch {
	case won && r.role == PreCandidate:
		r.campaign(false /* transfer */)
	case won:
		r.becomeLeader(e.granted)
	case !canStillWin:
		r.becomeFollower(r.currentTerm, 0)
	}
}
