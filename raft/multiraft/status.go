package multiraft

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// LeaderView is what a replica knows about its group's leader.
type LeaderView struct {
	// Leader is zero if the leader is unknown.
	Leader raft.Member
	Term   raft.Term
	// Role is the role of the local replica.
	Role raft.Role
}

// LeaderChange reports that a local replica sees a new leader or has lost its leader.
type LeaderChange struct {
	Group   raft.GroupID
	Replica raft.ReplicaID
	LeaderView
}

// GroupStatus describes one group as the local replica sees it.
type GroupStatus struct {
	Key raft.ReplicaKey
	LeaderView
	Commit  raft.Index
	Applied raft.Index
	Last    raft.Index
	// LastTerm is the term of the entry at Last.
	LastTerm raft.Term
	// Membership is the membership in effect, whether or not it is committed.
	Membership raft.Membership
	// Unsettled means that the entry with the membership is not known to be committed, so the
	// change may still be undone.
	Unsettled bool
	Asleep    bool
	// Suspect is true if the log has lost entries. The replica then neither votes nor counts towards a quorum until a
	// leader has caught it up.
	Suspect bool
	// HasQuorum is true if a majority of the voters is on live nodes.
	HasQuorum bool
	// Waiting is the number of unanswered proposals at this replica.
	Waiting int
	// Installing is true while the replica is receiving a snapshot.
	Installing bool
	Members    []MemberStatus
	Damage     raft.Damage
	// Different is true if a comparison has found that the replica's data differs from the rest of its group.
	Different bool
	// HaltErr is the error of the state machine because of which the replica has halted, or nil.
	HaltErr error
}

// MemberStatus describes a member of a group. The leader knows Match, Suspect and Damage for all members; other
// replicas know only their own.
type MemberStatus struct {
	raft.Member
	Learner bool
	Alive   bool
	// MatchKnown is true if this replica knows Match, the last entry that the member is known to have.
	MatchKnown bool
	Match      raft.Index
	// UnderWay is the number of entries in flight to the member, or 0 if its node is down.
	UnderWay raft.Index
	// Suspect is true if the member's log has lost entries. It counts towards no quorum until the leader has caught it
	// up.
	Suspect bool
	// Damage is the condition of the member's state.
	Damage raft.Damage
}

// Runs reports whether a replica runs here.
func (h *Host) Runs(key raft.ReplicaKey) bool {
	r, ok := h.find(key.Group)
	return ok && r.key == key
}

// Running lists the replicas that run here, in no particular order.
func (h *Host) Running() (keys []raft.ReplicaKey) {
	h.replicas.Range(func(_, r any) bool {
		keys = append(keys, r.(*replica).key)
		return true
	})
	return keys
}

// Status describes a group. It returns false if the group has no replica here, or its worker is
// stuck. It waits for the worker, so the host's callbacks must not call it.
func (h *Host) Status(g raft.GroupID) (GroupStatus, bool) {
	r, ok := h.find(g)
	if !ok {
		return GroupStatus{}, false
	}
	s, ok := ask(r.worker, r.status)
	return s, ok && s.Key.Group != 0
}

// Statuses describes all groups, sorted by id, except those of a stuck worker. It waits for the
// workers, as Status does.
func (h *Host) Statuses() []GroupStatus {
	var all []GroupStatus
	for _, w := range h.workers {
		statuses, _ := ask(w, func() (workerStatuses []GroupStatus) {
			for _, r := range w.groups {
				workerStatuses = append(workerStatuses, r.status())
			}
			return workerStatuses
		})
		all = append(all, statuses...)
	}
	slices.SortFunc(all, func(a, b GroupStatus) int { return cmp.Compare(a.Key.Group, b.Key.Group) })
	return all
}

func (r *replica) status() GroupStatus {
	if r.phase == gone {
		return GroupStatus{}
	}
	coreStatus := r.core.Status()
	proposals, _ := r.outcomes.waiting()
	s := GroupStatus{
		Key:        r.key,
		LeaderView: LeaderView{Leader: r.leader(), Term: coreStatus.Term, Role: coreStatus.Role},
		Commit:     coreStatus.Commit,
		Applied:    r.apply.appliedIndex(),
		Last:       coreStatus.Last,
		LastTerm:   coreStatus.LastTerm,
		Membership: coreStatus.Membership,
		Unsettled:  coreStatus.MembershipIndex > coreStatus.Commit,
		Asleep:     coreStatus.Asleep,
		Suspect:    r.suspect,
		HasQuorum:  r.candidacy.quorumAlive(),
		Waiting:    proposals + len(r.queuedProposals),
		Installing: r.installing,
		Damage:     r.core.Damage(),
		Different:  r.state.Different(),
	}
	if err := r.repair.haltErr.Load(); err != nil && s.Damage == raft.Halted {
		s.HaltErr = *err
	}
	for _, m := range s.Membership.All() {
		member := MemberStatus{Member: m, Learner: !s.Membership.IsVoter(m.Replica), Alive: r.worker.h.alive(m.Node)}
		if m.Replica == r.key.Replica {
			member.Match = s.Last
			member.MatchKnown = true
			member.Suspect = s.Suspect
			member.Damage = s.Damage
		}
		for _, p := range coreStatus.Progress {
			if p.Member.Replica == m.Replica {
				member.Match = p.Match
				member.MatchKnown = true
				member.Suspect = p.Suspect
				member.Damage = p.Damage
				if p.State == raft.Replicate && member.Alive {
					member.UnderWay = p.Next - 1 - p.Match
				}
			}
		}
		s.Members = append(s.Members, member)
	}
	return s
}
