package raft

import (
	"fmt"
	"slices"
)

// ProposeMembership changes the members of the group. A change of voters uses
// joint consensus (section 6, thesis section 4.3): this call appends the joint
// membership, and the leader appends the final one itself when the joint one is
// committed. The returned index and term are those of the first entry.
//
// A new voter must already be a learner whose log durably includes the membership
// in effect; otherwise the result is ErrNotCaughtUp. This makes sure that it
// knows the members and can vote in the next election.
//
// Other errors: ErrNotYetCommitted if the leader has not committed an entry of
// its own term (without this rule, the changes of two leaders could have disjoint
// majorities), ErrMembershipPending while an earlier change is not finished, and
// ErrMembership if the lists are invalid.
func (r *Raft) ProposeMembership(voters, learners []Member) (Index, Term, error) {
	switch {
	case r.role != Leader:
		return 0, 0, ErrNotLeader
	case r.leading.transferee != 0:
		return 0, 0, ErrTransferring
	case !r.committedOwnTerm():
		return 0, 0, ErrNotYetCommitted
	case r.memberships.index() > r.log.commit || r.memberships.current().Joint():
		return 0, 0, ErrMembershipPending
	}
	next, err := r.nextMembership(voters, learners)
	if err != nil {
		return 0, 0, fmt.Errorf("%w: %w", ErrMembership, err)
	}
	if id, ok := r.newVotersCaughtUp(&next); !ok {
		return 0, 0, fmt.Errorf("%w: replica %d", ErrNotCaughtUp, id)
	}
	r.Wake()
	i := r.appendMembership(next)
	r.afterStep()
	return i, r.currentTerm, nil
}

// nextMembership returns the first membership of a change to the given voters and learners. It is a joint membership if
// the voters change.
func (r *Raft) nextMembership(voters, learners []Member) (Membership, error) {
	current := r.memberships.current()
	next := Membership{Epoch: current.Epoch + 1, Voters: slices.Clone(voters), Learners: slices.Clone(learners), Floor: current.Floor, Survivor: current.Survivor}
	sortMembers(next.Voters)
	sortMembers(next.Learners)
	sameVoters := sameReplicas(next.Voters, current.Voters)
	if !sameVoters {
		next.Outgoing = current.Voters
	}
	if err := next.validate(); err != nil {
		return next, err
	}
	if sameVoters && sameReplicas(next.Learners, current.Learners) {
		return next, fmt.Errorf("the members are those of epoch %d already", current.Epoch)
	}
	for _, m := range next.All() {
		if old, ok := current.Member(m.Replica); ok && old.Node != m.Node {
			return next, fmt.Errorf("replica %d is on node %d and cannot move to node %d", m.Replica, old.Node, m.Node)
		}
	}
	return next, nil
}

// newVotersCaughtUp reports whether all new voters have the current membership in their
// logs. If not, it also returns the ID of a voter that lacks it.
func (r *Raft) newVotersCaughtUp(next *Membership) (ReplicaID, bool) {
	for _, m := range next.Voters {
		if r.memberships.current().IsVoter(m.Replica) {
			continue
		}
		p := r.leading.find(m.Replica)
		if m.Replica != r.self && (p == nil || p.suspect || p.match < r.memberships.index()) {
			return m.Replica, false
		}
	}
	return 0, true
}

// appendMembership appends a membership entry. The membership is in effect from
// then on.
func (r *Raft) appendMembership(m Membership) Index {
	i := r.appendOwn(EntryMembership, m.Encode())
	r.memberships.push(IndexedMembership{Index: i, Term: r.currentTerm, Membership: m})
	r.updateFollowers()
	return i
}

// updateFollowers gives the leader one progress record for every other member.
// That includes the members of earlier memberships back to the last committed
// one, so that a removed replica still learns of its removal.
func (r *Raft) updateFollowers() {
	l := r.leading
	var kept []progress
	for _, indexed := range r.memberships.stack {
		for _, m := range indexed.Membership.All() {
			if m.Replica == r.self || slices.ContainsFunc(kept, func(p progress) bool { return p.member.Replica == m.Replica }) {
				continue
			}
			if p := l.find(m.Replica); p != nil {
				kept = append(kept, *p)
			} else {
				kept = append(kept, progress{member: m, next: r.log.last + 1, heartbeatDue: true, active: true})
			}
		}
	}
	slices.SortFunc(kept, func(a, b progress) int {
		if a.member.Replica < b.member.Replica {
			return -1
		}
		return 1
	})
	l.progress = kept
	if l.transferee != 0 && !containsReplica(r.memberships.current().Voters, l.transferee) {
		l.transferee = 0
	}
	l.due = true
}

// afterCommit continues a membership change whose entry has been committed: it
// leaves the joint phase, or stops replicating to removed members. If this
// replica is no longer a voter, it hands over leadership.
func (r *Raft) afterCommit() {
	current := r.memberships.current()
	if r.memberships.index() > r.log.commit {
		return
	}
	if current.Joint() {
		r.appendMembership(Membership{Epoch: current.Epoch + 1, Voters: current.Voters, Learners: current.Learners, Floor: current.Floor, Survivor: current.Survivor})
		return
	}
	for i := range r.leading.progress {
		if _, ok := current.Member(r.leading.progress[i].member.Replica); !ok {
			// Tell the removed member that its removal is committed before we stop replicating to it.
			r.announceCommit()
			r.replicate()
			r.updateFollowers()
			break
		}
	}
	if !current.IsVoter(r.self) {
		r.announceCommit()
		r.replicate()
		r.handOver()
	}
}
