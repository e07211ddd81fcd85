package raft

// Status describes a replica and, at the leader, its followers. It is a copy,
// except for the lists in Membership, which must not be modified.
type Status struct {
	Group   GroupID
	Replica ReplicaID
	Term    Term
	Vote    ReplicaID
	Role    Role
	// Leader is 0 if the leader is unknown.
	Leader ReplicaID

	// First is the first index of the log.
	First Index
	// NeededFrom is the first entry that a member may still need from the log; 0
	// if unknown.
	NeededFrom Index
	Last       Index
	// LastTerm is the term of the entry at Last.
	LastTerm Term
	Durable  Index
	Commit   Index
	// Applied is the last index reported with Raft.Applied.
	Applied Index

	// Membership is the membership in effect, whether or not it is committed.
	Membership Membership
	// MembershipIndex is the log index of Membership. The change is pending while it is above Commit.
	MembershipIndex Index

	Asleep  bool
	Suspect bool
	// Transfer is the target of the leadership transfer in progress, or 0 if there is none.
	Transfer ReplicaID

	// PendingBytes is the size of the entries that are proposed but not yet applied. Only a leader sets it.
	PendingBytes int
	// Progress describes every other member. Only a leader sets it.
	Progress []ProgressStatus
}

// ProgressStatus is what a leader knows about one follower.
type ProgressStatus struct {
	Member Member
	State  ProgressState
	Match  Index
	Next   Index
	// Active is true if the follower has replied in the current check-quorum period.
	Active  bool
	Suspect bool
	Damage  Damage
}

// Status returns the complete status. The methods below are cheaper.
func (r *Raft) Status() Status {
	s := Status{
		Group: r.group, Replica: r.self,
		Term: r.currentTerm, Vote: r.votedFor, Role: r.role, Leader: r.leader,
		First: r.log.firstIndex(), NeededFrom: r.NeededFrom(), Last: r.log.last, LastTerm: r.log.lastTerm, Durable: r.log.durable, Commit: r.log.commit, Applied: r.delivery.applied,
		Membership: *r.memberships.current(), MembershipIndex: r.memberships.index(),
		Asleep: r.asleep, Suspect: r.suspicion.on,
	}
	if l := r.leading; l != nil {
		s.Transfer = l.transferee
		s.PendingBytes = l.pendingBytes
		s.Progress = make([]ProgressStatus, len(l.progress))
		for i := range l.progress {
			p := &l.progress[i]
			s.Progress[i] = ProgressStatus{Member: p.member, State: p.state, Match: p.match, Next: p.next, Active: p.active, Suspect: p.suspect}
			s.Progress[i].Damage = p.damage
		}
	}
	return s
}

// Role returns the replica's current role.
func (r *Raft) Role() Role { return r.role }

// Term returns currentTerm.
func (r *Raft) Term() Term { return r.currentTerm }

// Leader returns the leader of the current term, or 0 if it is unknown.
func (r *Raft) Leader() ReplicaID { return r.leader }

// CommitIndex returns the highest index that this replica knows to be committed.
func (r *Raft) CommitIndex() Index { return r.log.commit }

// DurableIndex returns the index through which this replica's log is durable.
func (r *Raft) DurableIndex() Index { return r.log.durable }

// Suspect reports whether the replica's log has lost entries and has not been repaired yet.
func (r *Raft) Suspect() bool { return r.suspicion.on }

// Membership returns the membership in effect. Its lists must not be modified.
func (r *Raft) Membership() Membership { return *r.memberships.current() }

// MembershipEntry returns the index and term of the log entry or snapshot that established the current membership. If
// they have not changed, neither has the membership.
func (r *Raft) MembershipEntry() (Index, Term) {
	m := &r.memberships.stack[len(r.memberships.stack)-1]
	return m.Index, m.Term
}

// String returns the role's name.
func (r Role) String() string {
	switch r {
	case Follower:
		return "follower"
	case PreCandidate:
		return "pre-candidate"
	case Candidate:
		return "candidate"
	default:
		return "leader"
	}
}
