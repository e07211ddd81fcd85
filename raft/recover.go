package raft

import "fmt"

// Recover makes this replica the only voter of its group, without a decision by the group. It is for a group that has
// permanently lost its quorum. Entries that only the lost replicas had are lost, even if they were acknowledged. All
// entries in this replica's log become committed. Recover proceeds even if this replica is suspect (its log may have
// lost entries).
//
// The caller must make sure that no other replica of the group is recovered
// and that the lost replicas no longer serve clients. The recovered group
// ignores all other replicas whose ID is below the argument floor. So floor
// must be above every ReplicaID that the group has ever assigned.
//
// A much higher term could not replace the floor: the old replicas would learn of it, and elect a leader in an even
// higher one.
//
// The argument epoch is the version number of the new membership. Calling Recover again with the same
// arguments continues what the first call began. Recover returns ErrMembership if
// the group already has this epoch or a later one, or if this replica is not a
// member, and ErrMembershipPending while a snapshot is being installed.
func (r *Raft) Recover(epoch uint64, floor ReplicaID) error {
	current := r.memberships.current()
	self, isMember := current.Member(r.self)
	switch {
	case current.Epoch == epoch && current.Floor == floor && current.Survivor == r.self:
		// The replica has restarted since the first call, and a suspect replica does not campaign by itself.
		if r.role == Follower && r.suspicion.on {
			r.Wake()
			r.campaign(false /* transfer */)
			r.afterStep()
		}
		return nil
	case current.Epoch >= epoch || floor < current.Floor:
		return fmt.Errorf("%w: epoch %d and floor %d do not follow epoch %d and floor %d", ErrMembership, epoch, floor, current.Epoch, current.Floor)
	case !isMember || floor <= r.self:
		return fmt.Errorf("%w: replica %d is not a member, or not below floor %d", ErrMembership, r.self, floor)
	case r.disk.reset != nil:
		return ErrMembershipPending
	}
	r.Wake()
	r.becomeFollower(r.currentTerm, 0)
	next := Membership{Epoch: epoch, Voters: []Member{self}, Floor: floor, Survivor: r.self}
	e := Entry{Index: r.log.last + 1, Term: r.currentTerm + 1, Kind: EntryMembership, Data: next.Encode()}
	r.memberships.push(IndexedMembership{Index: e.Index, Term: e.Term, Membership: next})
	// Under the new membership, this replica's own vote wins the election.
	r.campaign(false /* transfer */)
	r.log.append(e)
	r.afterStep()
	return nil
}

// recovering reports whether a recovery has made this replica the only voter. If such a replica restarts with a log
// that has lost entries, it is suspect and does not campaign until Recover is called again.
func (r *Raft) recovering() bool {
	current := r.memberships.current()
	return current.Survivor == r.self && len(current.Voters) == 1 && current.Voters[0].Replica == r.self
}
