package shardctrler

import (
	"cmp"
	"slices"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// aliveFor is how long a silent node still counts as alive.
	aliveFor = 2 * time.Second
	// newLeaderGrace is how long the planner leaves a new leader alone, because there may be more elections, or a
	// node may be stopping. It is longer than the interval between reports (observeEvery), so that the preferred leader
	// has reported by then whether it is ready.
	newLeaderGrace = 3 * time.Second
)

// observedLeader records the leader of a group and when this node first saw it.
type observedLeader struct {
	leader raft.NodeID
	term   raft.Term
	since  time.Time
}

// observe builds the planner's view of the cluster. It combines the liveness of nodes, the leaders' reports, the
// status of the local replica of the config group, and durations measured over earlier turns.
func (r *Reconciler) observe(in TurnInput) topology.Observed {
	r.recordLiveness(in)
	var o topology.Observed
	for _, n := range in.State.Nodes {
		observed := topology.ObservedNode{ID: n.ID, Ready: isReady(in.Reports, n.ID)}
		if silent := in.Now.Sub(r.heardAt[n.ID]); silent < aliveFor {
			observed.Alive = true
		} else {
			observed.Silent = silent
		}
		o.Nodes = append(o.Nodes, observed)
	}
	others := slices.DeleteFunc(observedGroups(in.Reports), func(g topology.ObservedGroup) bool { return g.ID == raft.ConfigGroup })
	o.Groups = slices.Insert(others, 0, topology.ObservedGroup{ID: raft.ConfigGroup, Leader: in.Config.Leader.Node, Term: in.Config.Term,
		Epoch: in.Config.Membership.Epoch, Joint: in.Config.isChanging(), Members: observedMembers(in.Config)})
	for i := range o.Groups {
		g := &o.Groups[i]
		held := r.isHeld(in, g)
		g.Hold = held || in.Now.Sub(r.ledSince(in.Now, g)) < newLeaderGrace
	}
	r.markStalled(in.Now, o.Groups, in.Reports, &in.State.Holds)
	r.markUnrepaired(in, o.Groups)
	if configNum := in.State.Config().Num; configNum != r.config || r.lastMoved.IsZero() || len(in.State.MovingShards()) > 0 {
		r.config, r.lastMoved = configNum, in.Now
	}
	o.Quiet, o.Steady = in.Now.Sub(r.lastMoved), r.steadiness.update(in.Now, in.State)
	o.ZonesArriving = in.State.ZonesArriving(in.Now)
	o.CopiesMax, o.Ending = in.CopiesMax, endingMoves(in.State, in.Reports, r.attempts)
	o.Imports = observedImports(in.State, in.Reports)
	r.capacities.addTo(in.State, in.Reports, &o)
	topology.TrackLoads(in.State, &o, r.observed, in.Now.Sub(cmp.Or(r.observedAt, in.Now)))
	return o
}

// recordLiveness records which nodes respond, and reports whether all of them do. A node that has never responded
// counts as silent from when the reconciler first saw it, unless it was down already; see assumedLastHeard.
func (r *Reconciler) recordLiveness(in TurnInput) (allRespond bool) {
	allRespond = true
	for _, n := range in.State.Nodes {
		responds := n.ID == in.Self || in.Alive(n.ID)
		if _, known := r.heardAt[n.ID]; responds {
			r.heardAt[n.ID] = in.Now
		} else if !known {
			r.heardAt[n.ID] = assumedLastHeard(in.State, n, in.Now)
		}
		allRespond = allRespond && (responds || n.State == shardmap.NodeRemoved)
	}
	return allRespond
}

// isReady reports whether a node's last report says that it is ready.
func isReady(reports []*flotillav1.NodeReport, node raft.NodeID) bool {
	i := slices.IndexFunc(reports, func(r *flotillav1.NodeReport) bool { return raft.NodeID(r.GetNodeId()) == node })
	return i >= 0 && reports[i].GetReady()
}

// ledSince returns when the group's current leader was first seen.
func (r *Reconciler) ledSince(now time.Time, g *topology.ObservedGroup) time.Time {
	l := r.leaders[g.ID]
	if l.leader != g.Leader || l.term != g.Term {
		l = observedLeader{g.Leader, g.Term, now}
		r.leaders[g.ID] = l
	}
	return l.since
}

// observedGroups returns the reported groups, sorted by ID. If several leaders report a group, the highest term
// wins.
func observedGroups(reports []*flotillav1.NodeReport) []topology.ObservedGroup {
	atFollowers := followerLoads(reports)
	var groups []topology.ObservedGroup
	for _, report := range reports {
		groups = slices.Grow(groups, len(report.GetGroups()))
		loads := make(map[uint64]*flotillav1.GroupLoad, len(report.GetLoads()))
		for _, l := range report.GetLoads() {
			loads[l.GetGroup()] = l
		}
		for _, g := range report.GetGroups() {
			observed := observedGroup(g)
			observed.Measured, observed.Loads = observedLoad(loads[g.Id], atFollowers[g.Id])
			groups = append(groups, observed)
		}
	}
	slices.SortStableFunc(groups, func(a, b topology.ObservedGroup) int {
		return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(b.Term, a.Term))
	})
	return slices.CompactFunc(groups, func(a, b topology.ObservedGroup) bool { return a.ID == b.ID })
}

// observedGroup converts a leader's report of its group.
func observedGroup(g *flotillav1.GroupStatus) topology.ObservedGroup {
	o := topology.ObservedGroup{ID: raft.GroupID(g.Id), Leader: raft.NodeID(g.LeaderNode), Term: raft.Term(max(0, g.Term)), Epoch: g.Epoch, Joint: g.Joint}
	o.Size = observedSize(g.Size)
	o.Members = make([]topology.ObservedMember, 0, len(g.Replicas))
	for _, m := range g.Replicas {
		lag := m.MatchLag
		// Ignore entries in flight, because a distant member of a busy group always lags by one round trip.
		if lag > 0 {
			lag -= min(max(0, m.UnderWay), lag)
		}
		member := shardmap.Member{Replica: raft.ReplicaID(m.ReplicaId), Node: raft.NodeID(m.NodeId), Learner: m.Role == "learner"}
		o.Members = append(o.Members, topology.ObservedMember{Member: member, Lag: lag, Damaged: m.Damaged,
			CatchingUp: member.Learner && m.UnderWay > 0})
	}
	return o
}

// observedMembers returns the members as the leader of the group sees them, ascending by replica.
func observedMembers(st GroupStatus) []topology.ObservedMember {
	var members []topology.ObservedMember
	add := func(raftMembers []raft.Member, learner bool) {
		for _, m := range raftMembers {
			lag, known := st.Lag[m.Replica]
			if !known {
				lag = -1
			}
			members = append(members, topology.ObservedMember{Member: shardmap.Member{Replica: m.Replica, Node: m.Node, Learner: learner},
				Lag: lag, Damaged: slices.Contains(st.Damaged, m.Replica)})
		}
	}
	add(st.Membership.Voters, false /* learner */)
	add(st.Membership.Learners, true /* learner */)
	slices.SortFunc(members, func(a, b topology.ObservedMember) int { return cmp.Compare(a.Replica, b.Replica) })
	return members
}
