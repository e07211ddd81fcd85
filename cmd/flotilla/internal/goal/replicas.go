package goal

import (
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/raft"
)

// This file has the goals that --wait waits for after commands on replicas and nodes. Each checks the polled state of the
// cluster (Facts), and returns what is left to do, or why the command was undone.

// Drained is the goal that nodes have no replicas, because they are being drained.
func Drained(nodes ...uint64) Goal {
	return Goal{copies: orderedCopies, check: checkEmptied(nodes, true /* isDrain */)}
}

// Replaced is the goal that the replicas of a removed node are on other nodes.
func Replaced(node uint64) Goal {
	return Goal{copies: repairCopies, check: checkEmptied([]uint64{node}, false /* isDrain */)}
}

// checkEmptied returns the check that nodes have no replicas. A cancellation ends a drain, but no repair.
func checkEmptied(nodes []uint64, isDrain bool) func(Facts) Progress {
	return func(f Facts) Progress {
		var p Progress
		for _, id := range nodes {
			if n := f.node(id); n.GetState() == "up" {
				return Progress{Undone: fmt.Sprintf("node %d (%s) is no longer being drained", id, n.Name)}
			}
		}
		for _, g := range f.Map.GetGroups() {
			for _, m := range g.Members {
				if slices.Contains(nodes, m.NodeId) {
					p.Left++
					p.groups = append(p.groups, g.Id)
				}
			}
		}
		subject := listText("node", nodes) + " has"
		if len(nodes) > 1 {
			subject = listText("node", nodes) + " have"
		}
		p.Text = subject + " no replicas left"
		if p.Left > 0 {
			p.Text = fmt.Sprintf("%s %s left to move, of %s", subject, phrase.Count(p.Left, "replica"), listText("group", p.groups))
		}
		if p.Left > 0 && isDrain && f.IsCancelled {
			p.Undone = cancelled + "; repeat the drain to resume it"
		}
		return p
	}
}

// Replica is the goal that a group has a voter on one node, and no replica on another.
func Replica(group, from, to uint64) Goal {
	return Goal{needs: needs{config: true}, copies: orderedCopies, check: func(f Facts) Progress {
		g := f.group(group)
		isOrdered := func(m *flotillav1.MoveReplica) bool { return m.Group == group && m.FromNode == from && m.ToNode == to }
		switch {
		case HasVoter(g, to) && !HasVoter(g, from):
			return Progress{Text: fmt.Sprintf("the replica of group %d is on node %d", group, to)}
		case !slices.ContainsFunc(f.Config.GetPins().GetMoving(), isOrdered):
			return Progress{Undone: fmt.Sprintf("the replica of group %d no longer moves from node %d to node %d: "+
				"another order or a repair has ended that; see flotilla explain group %[1]d", group, from, to)}
		}
		return Progress{Left: 1, Text: fmt.Sprintf("the replica of group %d has yet to move from node %d to node %d", group, from, to), groups: []uint64{group}}
	}}
}

// CopiesEnded is the goal that the selected learners (replicas that are still being copied) are gone, or have become
// voters. It skips groups that need their learners, because a voter is missing or not up.
func CopiesEnded(m *flotillav1.ShardMap, isSelected func(*flotillav1.Group, *flotillav1.GroupMember) bool) Goal {
	learners, before := make(map[uint64][]uint64), Facts{Map: m}
	isAway := func(m *flotillav1.GroupMember) bool { return !m.Learner && before.node(m.NodeId).GetState() != "up" }
	for _, g := range m.GetGroups() {
		isWhole := !slices.ContainsFunc(g.Members, isAway) && countVoters(g) >= int(m.Replicas)
		for _, member := range g.Members {
			if member.Learner && isWhole && isSelected(g, member) {
				learners[g.Id] = append(learners[g.Id], member.ReplicaId)
			}
		}
	}
	return Goal{check: func(f Facts) Progress {
		p := groupsLeft(f.groupsWhere(func(g *flotillav1.Group) bool {
			return slices.ContainsFunc(g.Members, func(m *flotillav1.GroupMember) bool { return m.Learner && slices.Contains(learners[g.Id], m.ReplicaId) })
		}), "the copies of %s have yet to end", "the copies have ended")
		p.copies = f.learnerCopies(p.groups)
		return p
	}}
}

// safeReplicas is the number of voters from which the planner no longer treats a further one as a repair.
const safeReplicas = 3

// Replicas is the goal that each data group has a number of voters.
func Replicas(n int) Goal {
	return Goal{copies: repairCopies, check: func(f Facts) Progress {
		if int(f.Map.GetReplicas()) != n {
			return Progress{Undone: fmt.Sprintf("the setting replicas is now %d", f.Map.GetReplicas())}
		}
		isData := func(g *flotillav1.Group) bool { return g.Id != uint64(raft.ConfigGroup) }
		p := groupsLeft(f.groupsWhere(func(g *flotillav1.Group) bool { return isData(g) && countVoters(g) != n }),
			"the number of replicas has yet to change in %s", "all groups have "+phrase.Count(n, "replica"))
		growsByOrder := func(g *flotillav1.Group) bool {
			return isData(g) && countVoters(g) >= safeReplicas && countVoters(g) < n
		}
		if slices.ContainsFunc(f.Map.GetGroups(), growsByOrder) {
			p.copies = balancingCopies
		}
		return p
	}}
}

// Recovered is the goal that groups have a leader, and a later membership than their remaining replicas had.
func Recovered(recoveries []*flotillav1.Recovery) Goal {
	groups, epochs := report.ConvertAll(recoveries, (*flotillav1.Recovery).GetGroup), make(map[uint64]uint64)
	for _, r := range recoveries {
		for _, replica := range r.Replicas {
			epochs[r.Group] = max(epochs[r.Group], replica.Epoch)
		}
	}
	return Goal{needs: needs{status: true}, check: func(f Facts) Progress {
		leaders := f.leaders()
		return groupsLeft(f.groupsWhere(func(g *flotillav1.Group) bool {
			return slices.Contains(groups, g.Id) && (leaders[g.Id] == 0 || g.Epoch <= epochs[g.Id])
		}), "the recovery of %s has yet to end", listText("group", groups)+": in service again")
	}}
}
