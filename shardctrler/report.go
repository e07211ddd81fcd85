package shardctrler

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// Report describes a node and the groups that it leads. The caller adds the node's readiness and disk space, and
// the number of its cores if it has more than one.
func Report(node raft.NodeID, groups Groups, shards ShardReporter, r *flotillav1.GetNodeReportRequest) *flotillav1.NodeReport {
	report := &flotillav1.NodeReport{NodeId: uint64(node), Cores: 1}
	for _, st := range groups.Statuses() {
		report.Replicas++
		if raft.GroupID(r.ReplicaOf) == st.Group {
			report.Replica = localReplica(node, st)
		}
		if !st.IsLeader {
			continue
		}
		report.Led = append(report.Led, uint64(st.Group))
		report.Groups = append(report.Groups, describeGroup(shards, st))
		report.Moves = append(report.Moves, shards.MoveReports(st.Group)...)
		if st.Group != raft.ConfigGroup {
			report.TxnWaits = append(report.TxnWaits, shards.TxnWaits(st.Group)...)
		}
		if load := shards.Load(st.Group, st.Term, r.HotKeys); load != nil {
			report.Loads = append(report.Loads, load)
		}
		if r.Shards && st.Group != raft.ConfigGroup {
			report.Shards = append(report.Shards, shards.ShardStatuses(st.Group)...)
		}
	}
	return report
}

// describeGroup returns the status of a group that this node leads.
func describeGroup(shards ShardReporter, st GroupStatus) *flotillav1.GroupStatus {
	if st.Group == raft.ConfigGroup {
		return groupReport(st, true /* born */)
	}
	status := groupReport(st, shards.Born(st.Group))
	status.Level = shards.GroupLevel(st.Group)
	status.BackedUp = shards.BackedUp(st.Group)
	status.Closure = shards.Closure(st.Group)
	status.Size = shards.Size(st.Group)
	return status
}

// groupReport converts the status of a group that this node leads to its wire form.
func groupReport(st GroupStatus, born bool) *flotillav1.GroupStatus {
	g := &flotillav1.GroupStatus{Id: uint64(st.Group), LeaderNode: uint64(st.Leader.Node), Term: int64(st.Term),
		Born: born, Epoch: st.Membership.Epoch, Joint: st.isChanging()}
	for _, m := range observedMembers(st) {
		g.Replicas = append(g.Replicas, &flotillav1.ReplicaStatus{ReplicaId: uint64(m.Replica), NodeId: uint64(m.Node),
			Role: roleOf(m, st.Leader.Replica), MatchLag: m.Lag, UnderWay: st.UnderWay[m.Replica],
			Suspect: slices.Contains(st.Cut, m.Replica), Damaged: slices.Contains(st.Damaged, m.Replica)})
	}
	for _, m := range st.Membership.Outgoing {
		lag, known := st.Lag[m.Replica]
		if !known {
			lag = -1
		}
		g.Outgoing = append(g.Outgoing, &flotillav1.ReplicaStatus{ReplicaId: uint64(m.Replica), NodeId: uint64(m.Node),
			MatchLag: lag, Suspect: slices.Contains(st.Cut, m.Replica), Damaged: slices.Contains(st.Damaged, m.Replica)})
	}
	return g
}

func roleOf(m topology.ObservedMember, leader raft.ReplicaID) string {
	switch {
	case m.Replica == leader:
		return "leader"
	case m.Learner:
		return "learner"
	}
	return "follower"
}

// localReplica describes the given node's own replica of a group.
func localReplica(node raft.NodeID, st GroupStatus) *flotillav1.LocalReplica {
	l := &flotillav1.LocalReplica{Group: uint64(st.Group), ReplicaId: uint64(st.Self), NodeId: uint64(node), Leads: st.IsLeader,
		LastIndex: uint64(st.Last), LastTerm: uint64(st.LastTerm), Commit: uint64(st.Commit), Applied: uint64(st.Applied), Suspect: st.Suspect,
		Epoch: st.Membership.Epoch, Damaged: slices.Contains(st.Damaged, st.Self) || st.Halted,
		Halted: st.Halted, Different: st.Different}
	for _, m := range st.Membership.Voters {
		l.Voters = append(l.Voters, uint64(m.Replica))
	}
	for _, m := range st.Membership.Outgoing {
		l.Outgoing = append(l.Outgoing, uint64(m.Replica))
	}
	return l
}

// addLevel sets the feature level if g is the config group. describeGroup cannot set it, because Options.Shards knows
// only the levels of data groups.
func (c *Controller) addLevel(g *flotillav1.GroupStatus) {
	if _, _, machine := c.parts(); raft.GroupID(g.Id) == raft.ConfigGroup && machine != nil {
		g.Level = machine.State().FeatureLevel()
	}
}

func (c *Controller) ownLevels() *flotillav1.PrepareLevelResponse {
	return &flotillav1.PrepareLevelResponse{Highest: c.options.Levels.Highest(), Prepared: c.options.Levels.Prepared(), Version: c.options.Registration.Version,
		CertificateNames: toBytes(c.options.CertificateNames())}
}

// absences returns the nodes that are down, if this node's replica of the config group is up to date.
func (c *Controller) absences() (absences []*flotillav1.Absence) {
	machine, fresh := c.local()
	if !fresh {
		return nil
	}
	for _, a := range machine.State().Absences() {
		absences = append(absences, &flotillav1.Absence{NodeId: uint64(a.Node), SinceMs: a.Since, ReplacedAtMs: a.ReplacedAt})
	}
	return absences
}
