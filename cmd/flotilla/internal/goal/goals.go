package goal

import (
	"fmt"
	"maps"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/raft"
)

// Goal is what an order should achieve.
type Goal struct {
	check func(Facts) Progress
	// reads selects the facts that the function check needs, besides the map.
	reads reads
	// work is the kind of work that leads to the goal. A Progress may raise it.
	work work
}

// reads selects optional facts.
type reads struct{ config, status, shards, queue, settings bool }

// work is a kind of work. Whatever holds one kind also holds the later ones.
type work int

const (
	// noCopies is work that copies no data. A dry run says nothing about it.
	noCopies work = iota
	// repairs are copies that no pause holds.
	repairs
	// copies are held by a pause.
	copies
	// balancing is also held by a cancellation that is older than the order.
	balancing
)

// Progress says how far a goal is from being reached.
type Progress struct {
	// Left counts what remains to be done. The goal is reached if it is 0, and Undone is empty.
	Left int
	// Text describes what is left, or what has been reached.
	Text string
	// Undone says why the cluster no longer pursues the goal. It is empty if it does.
	Undone string
	// obstacle is a hindrance that the goal has found itself, or empty.
	obstacle string
	// needsOperator is true if neither a node's return nor the end of a maintenance removes the obstacle.
	needsOperator bool
	// groups lists the groups that must have a leader for the work that is left.
	groups []uint64
	// shards lists the shards that have yet to move.
	shards []uint64
	// work is the kind of work that is left, if more can hold it than the goal's usual kind.
	work work
}

// workFor returns the kind of work that is left.
func (g Goal) workFor(p Progress) work { return max(g.work, p.work) }

// listText names up to a few dozen IDs after a noun, as in "shards 0-63 100".
func listText(noun string, ids []uint64) string {
	const idsBytesMax = 120
	ids = slices.Compact(slices.Sorted(slices.Values(ids)))
	switch text := phrase.IDs(ids); {
	case len(ids) == 1:
		return noun + " " + text
	case len(text) <= idsBytesMax:
		return noun + "s " + text
	}
	return fmt.Sprintf("%d %ss from %d to %d", len(ids), noun, ids[0], ids[len(ids)-1])
}

// groupsLeft returns the progress of a goal that each group reaches by itself. The format takes the list of groups.
func groupsLeft(groups []uint64, format, reached string) Progress {
	if len(groups) == 0 {
		return Progress{Text: reached}
	}
	return Progress{Left: len(groups), Text: fmt.Sprintf(format, listText("group", groups)), groups: groups}
}

const cancelled = "flotilla move cancel --all has cancelled its copies"

// Shards is the goal that each shard is served by its group, and that its move is verified.
func Shards(targets map[uint64]uint64) Goal {
	shards := slices.Sorted(maps.Keys(targets))
	return Goal{reads: reads{config: true}, work: copies, check: func(f Facts) Progress {
		var undone []uint64
		for _, shard := range shards {
			if f.owner(shard) != targets[shard] {
				undone = append(undone, shard)
			}
		}
		if len(undone) > 0 {
			return Progress{Undone: fmt.Sprintf("%s will not get there: a move was cancelled or has failed, or a later order has another target; "+
				"see flotilla explain shard %d", listText("shard", undone), undone[0])}
		}
		return f.shardsLeft(shards, listText("shard", shards)+": in place")
	}}
}

// MoveEnded is the goal that a move has ended.
func MoveEnded(id uint64) Goal {
	return Goal{reads: reads{config: true}, check: func(f Facts) Progress {
		i := slices.IndexFunc(f.Moves, func(m *flotillav1.Move) bool { return m.Id == id })
		if i < 0 {
			return Progress{Text: fmt.Sprintf("move %d has ended", id)}
		}
		return Progress{Left: 1, Text: fmt.Sprintf("move %d has yet to end", id), groups: []uint64{f.Moves[i].From, f.Moves[i].To}}
	}}
}

// GroupsFilled is the goal that new groups have the shards that are assigned to them.
func GroupsFilled(groups []uint64) Goal {
	return Goal{reads: reads{config: true}, work: copies, check: func(f Facts) Progress {
		var shards []uint64
		for shard, owner := range f.Config.GetShards() {
			if slices.Contains(groups, owner) {
				shards = append(shards, uint64(shard))
			}
		}
		if i := slices.IndexFunc(groups, func(id uint64) bool { return f.group(id) == nil }); i >= 0 {
			return Progress{Undone: fmt.Sprintf("group %d was removed again", groups[i])}
		}
		if f.IsCancelled {
			return Progress{Undone: cancelled}
		}
		if i := slices.IndexFunc(groups, func(id uint64) bool { return !slices.Contains(f.Config.GetShards(), id) }); i >= 0 {
			return Progress{Undone: fmt.Sprintf("group %d gets no shard: it is being removed, its moves were cancelled, or the shards are pinned", groups[i])}
		}
		return f.shardsLeft(shards, fmt.Sprintf("%s: %s in place", listText("group", groups), phrase.Count(len(shards), "shard")))
	}}
}

// GroupRemoved is the goal that a group no longer exists.
func GroupRemoved(group uint64) Goal {
	return Goal{reads: reads{config: true}, work: copies, check: func(f Facts) Progress {
		if f.group(group) == nil {
			return Progress{Text: fmt.Sprintf("group %d is removed", group)}
		}
		if slices.Contains(f.Config.GetShards(), group) {
			return Progress{Undone: fmt.Sprintf("group %d is no longer being removed, because its moves were cancelled", group)}
		}
		var shards []uint64
		for shard, a := range f.Map.GetShards() {
			if a.Group == group {
				shards = append(shards, uint64(shard))
			}
		}
		p := f.shardsLeft(shards, fmt.Sprintf("group %d is about to be deleted", group))
		p.Left++
		return p
	}}
}

// Drained is the goal that nodes have no replicas, because they are being drained.
func Drained(nodes ...uint64) Goal { return Goal{work: copies, check: emptied(nodes, true)} }

// Replaced is the goal that the replicas of a removed node are on other nodes.
func Replaced(node uint64) Goal { return Goal{work: repairs, check: emptied([]uint64{node}, false)} }

func emptied(nodes []uint64, isDrain bool) func(Facts) Progress {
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
	return Goal{reads: reads{config: true}, work: copies, check: func(f Facts) Progress {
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

// CopiesEnded is the goal that the selected learners of a map are gone, or have become voters. It leaves out the groups
// that need their learners, because they lack a voter, or one of them is not up.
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
		p.work = f.learnerWork(p.groups)
		return p
	}}
}

// safeReplicas is the number of voters from which the planner no longer treats a further one as a repair.
const safeReplicas = 3

// Replicas is the goal that each data group has a number of voters.
func Replicas(n int) Goal {
	return Goal{work: repairs, check: func(f Facts) Progress {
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
			p.work = balancing
		}
		return p
	}}
}

// LeaderZone is the goal that each data group is led in a zone.
func LeaderZone(zone string) Goal {
	return whileSet("leader-zone", zone, Goal{reads: reads{status: true}, work: balancing, check: func(f Facts) Progress {
		leaders := f.leaders()
		return groupsLeft(f.groupsWhere(func(g *flotillav1.Group) bool {
			return g.Id != uint64(raft.ConfigGroup) && f.node(leaders[g.Id]).GetZone() != zone
		}), "the leadership of %s has yet to move into the zone", fmt.Sprintf("all groups are led in zone %q", zone))
	}})
}

// BalancedText reports that the cluster is balanced.
const BalancedText = "the cluster is balanced: the planner has nothing left to do"

// Balanced is the goal that the planner has nothing left to do after a setting has got a value.
func Balanced(setting, value string) Goal {
	return whileSet(setting, value, Goal{reads: reads{queue: true}, work: balancing, check: func(f Facts) Progress {
		if f.Queue.GetBalanced() {
			return Progress{Text: BalancedText}
		}
		shards, replicas := f.Queue.GetShards(), f.Queue.GetReplicas()
		queued := shards.GetRunning() + shards.GetWaiting() + replicas.GetRunning() + replicas.GetWaiting()
		return Progress{Left: 1 + int(queued), Text: "the cluster is not balanced yet", groups: report.ConvertAll(f.Map.GetGroups(), (*flotillav1.Group).GetId)}
	}})
}

// whileSet returns a goal that is undone when a setting gets another value.
func whileSet(setting, value string, g Goal) Goal {
	check := g.check
	g.reads.settings = true
	g.check = func(f Facts) Progress {
		if now := settingValue(f.Settings, setting); now != value {
			return Progress{Undone: fmt.Sprintf("the setting %s is now %q", setting, now)}
		}
		return check(f)
	}
	return g
}

// Leader is the goal that a node leads a group.
func Leader(group, node uint64) Goal {
	return Goal{reads: reads{status: true}, check: func(f Facts) Progress {
		switch state := f.node(node).GetState(); {
		case f.leaders()[group] == node:
			return Progress{Text: fmt.Sprintf("node %d leads group %d", node, group)}
		case f.group(group).GetPreferredNode() != node || (state != "up" && state != "down"):
			return Progress{Undone: fmt.Sprintf("node %d is no longer the preferred leader of group %d; see flotilla explain group %[2]d", node, group)}
		}
		p := Progress{Left: 1, Text: fmt.Sprintf("node %d has yet to take over group %d", node, group), groups: []uint64{group}}
		if p.work = f.learnerWork(p.groups); p.work != noCopies {
			p.Text += " after the copy of its new replica"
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
	return Goal{reads: reads{status: true}, check: func(f Facts) Progress {
		leaders := f.leaders()
		return groupsLeft(f.groupsWhere(func(g *flotillav1.Group) bool {
			return slices.Contains(groups, g.Id) && (leaders[g.Id] == 0 || g.Epoch <= epochs[g.Id])
		}), "the recovery of %s has yet to end", listText("group", groups)+": in service again")
	}}
}

// Served is the goal that some group serves each of the shards.
func Served(shards []uint64) Goal {
	return Goal{reads: reads{status: true, shards: true}, check: func(f Facts) Progress {
		serving := make(map[uint64]bool)
		for _, s := range f.Status.GetShards() {
			// A shard that no leader has reported counts as owned, but has no number of keys.
			serving[s.Shard] = s.Keys >= 0 && (s.State == "owned" || s.State == "exporting")
		}
		left := slices.DeleteFunc(slices.Clone(shards), func(shard uint64) bool { return serving[shard] })
		if len(left) == 0 {
			return Progress{Text: listText("shard", shards) + ": in service again"}
		}
		return Progress{Left: len(left), Text: "no group serves " + listText("shard", left) + " yet", groups: report.ConvertAll(left, f.server)}
	}}
}
