package repair

import (
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// Group is what a leader knows about the members of its group. Its methods tell which replicas can be the witnesses
// that check a snapshot, and whether a voter may be removed. A replica is Whole (undamaged), Unreadable (damaged, but
// applying entries) or Halted (applying nothing).
type Group struct {
	// Status is the status of the leader's core, and Damage is the leader's own damage.
	Status raft.Status
	Damage raft.Damage
	// IsUnconfirmed is true if the leader is marked, because it has taken part in a copy without a witness.
	IsUnconfirmed bool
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

// applying returns the other replicas that may reach a checkpoint, the log entry at which replicas compare their data, and
// have at most the given damage. A voter counts even if its node is down. Voters come first.
func (g Group) applying(damageMax raft.Damage) []raft.Member {
	var voters, learners []raft.Member
	for _, p := range g.Status.Progress {
		switch {
		case p.State == raft.Snapshot, p.Damage > damageMax, p.Member.Replica == g.Status.Replica:
		case g.isVoter(p.Member):
			voters = append(voters, p.Member)
		case !g.isDown(p.Member):
			learners = append(learners, p.Member)
		}
	}
	return append(voters, learners...)
}

// witnesses returns those replicas of the method applying whose nodes are up.
func (g Group) witnesses(damageMax raft.Damage) []raft.Member {
	return slices.DeleteFunc(g.applying(damageMax), g.isDown)
}

func (g Group) isVoter(m raft.Member) bool { return g.Status.Membership.IsVoter(m.Replica) }

func (g Group) isDown(m raft.Member) bool { return !g.Alive[m.Node] }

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
