package multiraft

import (
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft"
)

// LeaderView is what a replica knows about its group's leader.
type LeaderView struct {
	Leader raft.Member // zero: unknown
	Term   raft.Term
	Role   raft.Role // of the replica here
}

// LeaderChange tells that a replica here sees a new leader, or has lost its leader.
type LeaderChange struct {
	Group   raft.GroupID
	Replica raft.ReplicaID
	LeaderView
}

// GroupStatus describes one group as its replica here sees it.
type GroupStatus struct {
	Key raft.ReplicaKey
	LeaderView
	Commit     raft.Index
	Applied    raft.Index
	Last       raft.Index
	LastTerm   raft.Term       // of the entry at Last
	Membership raft.Membership // in effect
	// Unsettled means that the entry with the membership is not known to be committed, so the
	// change may still be undone.
	Unsettled  bool
	Asleep     bool
	Suspect    bool // the log has lost entries; the replica neither votes nor acknowledges until a leader has caught it up
	HasQuorum  bool // a majority of the voters is on live nodes
	Waiting    int  // unanswered proposals here
	Installing bool // the replica is receiving a snapshot
	Members    []MemberStatus
	Damage     raft.Damage
	// Different is true if the replica is marked as different from its group.
	Different bool
}

// MemberStatus describes a member of a group. Only the leader knows Match of other members.
type MemberStatus struct {
	raft.Member
	Learner    bool
	Alive      bool
	MatchKnown bool
	Match      raft.Index
	// UnderWay is how many entries after Match were sent and wait for their answer; 0 if the node is down.
	UnderWay raft.Index
	// Suspect means that the member's log has lost entries, so it does not count until the leader has caught it up. Only
	// the leader knows it of others.
	Suspect bool
	// Damage is the condition of the member's state. Only the leader knows it of others.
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
		some, _ := ask(w, func() (some []GroupStatus) {
			for _, r := range w.groups {
				some = append(some, r.status())
			}
			return some
		})
		all = append(all, some...)
	}
	slices.SortFunc(all, func(a, b GroupStatus) int { return cmp.Compare(a.Key.Group, b.Key.Group) })
	return all
}

func (r *replica) status() GroupStatus {
	if r.phase == gone {
		return GroupStatus{}
	}
	core := r.core.Status()
	proposals, _ := r.outcomes.waiting()
	s := GroupStatus{
		Key:        r.key,
		LeaderView: LeaderView{Leader: r.leader(), Term: core.Term, Role: core.Role},
		Commit:     core.Commit,
		Applied:    r.apply.appliedIndex(),
		Last:       core.Last,
		LastTerm:   core.LastTerm,
		Membership: core.Membership,
		Unsettled:  core.MembershipIndex > core.Commit,
		Asleep:     core.Asleep,
		Suspect:    r.suspect,
		HasQuorum:  r.quorumAlive(),
		Waiting:    proposals + len(r.queuedProposals),
		Installing: r.installing,
		Damage:     r.core.Damage(),
		Different:  r.state.Different(),
	}
	for _, m := range s.Membership.All() {
		member := MemberStatus{Member: m, Learner: !s.Membership.IsVoter(m.Replica), Alive: r.worker.h.alive(m.Node)}
		if m.Replica == r.key.Replica {
			member.Match, member.MatchKnown, member.Suspect = s.Last, true, s.Suspect
			member.Damage = s.Damage
		}
		for _, p := range core.Progress {
			if p.Member.Replica == m.Replica {
				member.Match, member.MatchKnown, member.Suspect = p.Match, true, p.Suspect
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
