package repair

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// Group is what a leader knows about the members of its group. Its methods tell whether the leader can compare its data with
// another replica before it sends a snapshot, and whether a voter may be removed. A replica is Whole (undamaged), Unreadable
// (damaged, but applying entries) or Halted (applying nothing).
type Group struct {
	// Status is the status of the leader's core, and Damage is the leader's own damage.
	Status raft.Status
	Damage raft.Damage
	// Alive has the members' nodes that are alive, including the leader's own.
	Alive map[raft.NodeID]bool
}

// NeedsSnapshot reports whether the log of the leader with this status no longer has a follower's next entry.
func NeedsSnapshot(status raft.Status, follower raft.Member) bool {
	return slices.ContainsFunc(status.Progress, func(p raft.ProgressStatus) bool {
		return p.Member == follower && p.State == raft.Snapshot
	})
}

// wantsSnapshot reports whether a follower needs a snapshot, or is damaged.
func (g Group) wantsSnapshot(id raft.ReplicaID) bool {
	return slices.ContainsFunc(g.Status.Progress, func(p raft.ProgressStatus) bool {
		return p.Member.Replica == id && (p.Damage != raft.Whole || p.State == raft.Snapshot)
	})
}

// hasWitness reports whether another replica may reach a checkpoint, the log entry at which replicas compare their data. A
// voter counts even if its node is down.
func (g Group) hasWitness() bool {
	return slices.ContainsFunc(g.Status.Progress, func(p raft.ProgressStatus) bool {
		canApply := p.State != raft.Snapshot && p.Damage != raft.Halted
		isExpected := g.Status.Membership.IsVoter(p.Member.Replica) || g.Alive[p.Member.Node]
		return canApply && isExpected && p.Member.Replica != g.Status.Replica
	})
}

// mayCommitWithout reports whether the group may be able to commit before the follower has its snapshot. It returns
// false only if the follower is a voter that needs a snapshot, and the other voters are too few for a quorum.
func (g Group) mayCommitWithout(follower raft.Member) bool {
	if !NeedsSnapshot(g.Status, follower) {
		return true
	}
	cannotAck := func(m raft.Member) bool { return NeedsSnapshot(g.Status, m) || !g.Alive[m.Node] }
	for _, voters := range [][]raft.Member{g.Status.Membership.Voters, g.Status.Membership.Outgoing} {
		ackingVoters := slices.DeleteFunc(slices.Clone(voters), cannotAck)
		if len(ackingVoters) <= len(voters)/2 && slices.Contains(voters, follower) {
			return false
		}
	}
	return true
}

// LosesHealthyVoters reports whether a change to these voters must be refused. It allows the removal of a voter only if
// a remaining voter is known to be undamaged. The removed replica would be deleted, and it may have the last readable
// copy of a record. The leader knows a follower's condition only after that follower has replied.
func (g Group) LosesHealthyVoters(voters []raft.Member) bool {
	healthByReplica := make(map[raft.ReplicaID]bool)
	for _, p := range g.Status.Progress {
		healthByReplica[p.Member.Replica] = p.Damage == raft.Whole && p.Match > 0 && g.Alive[p.Member.Node]
	}
	healthByReplica[g.Status.Replica] = g.Damage == raft.Whole
	isHealthy := func(m raft.Member) bool { return healthByReplica[m.Replica] }
	isRemoved := func(m raft.Member) bool { return !slices.Contains(voters, m) }
	return len(voters) > 0 && !slices.ContainsFunc(voters, isHealthy) && slices.ContainsFunc(g.Status.Membership.Voters, isRemoved)
}
