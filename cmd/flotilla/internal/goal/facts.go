package goal

import (
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// Facts are the state of the cluster as one poll of --wait has read it, against which a Goal is checked. Config says which
// group should have each shard, and Map which one serves it now. Config, Map and Moves are read in this order. So if the
// config shows that work has ended, the map shows its result, and if the map shows a hand-off, Moves shows whether it is
// verified.
type Facts struct {
	Config *flotillav1.Config
	Map    *flotillav1.ShardMap
	// Moves has the moves that have not ended.
	Moves []*flotillav1.Move
	// Status is nil if the user may not see it.
	Status *flotillav1.ClusterStatus
	// Queue and Settings are nil unless the goal needs them.
	Queue    *flotillav1.ListCopiesResponse
	Settings *flotillav1.ClusterSettings
	// Awaited describes a node that does not respond, but may still return within the time of replace-after, or
	// the nodes in maintenance. It is empty if there is none.
	Awaited string
	// IsCancelled is true if an operator has cancelled all copies since the wait began.
	IsCancelled bool
}

func (f Facts) group(id uint64) *flotillav1.Group {
	if i := slices.IndexFunc(f.Map.GetGroups(), func(g *flotillav1.Group) bool { return g.Id == id }); i >= 0 {
		return f.Map.Groups[i]
	}
	return nil
}

func (f Facts) node(id uint64) *flotillav1.Node {
	if i := slices.IndexFunc(f.Map.GetNodes(), func(n *flotillav1.Node) bool { return n.Id == id }); i >= 0 {
		return f.Map.Nodes[i]
	}
	return nil
}

// owner returns the group to which the config assigns a shard, or 0.
func (f Facts) owner(shard uint64) uint64 {
	if shard >= uint64(len(f.Config.GetShards())) {
		return 0
	}
	return f.Config.Shards[shard]
}

// server returns the group that serves a shard, or 0.
func (f Facts) server(shard uint64) uint64 {
	if shard >= uint64(len(f.Map.GetShards())) {
		return 0
	}
	return f.Map.Shards[shard].GetGroup()
}

func (f Facts) groupsWhere(isSelected func(*flotillav1.Group) bool) (ids []uint64) {
	for _, g := range f.Map.GetGroups() {
		if isSelected(g) {
			ids = append(ids, g.Id)
		}
	}
	return ids
}

// leaders maps groups to the nodes that lead them.
func (f Facts) leaders() map[uint64]uint64 {
	leaders := make(map[uint64]uint64)
	for _, g := range f.Status.GetGroups() {
		leaders[g.Id] = g.LeaderNode
	}
	return leaders
}

func (f Facts) withoutLeader(groups []uint64) []uint64 {
	leaders := f.leaders()
	return slices.DeleteFunc(slices.Clone(groups), func(id uint64) bool { return leaders[id] != 0 })
}

// HasVoter reports whether a group has a voter on a node.
func HasVoter(g *flotillav1.Group, node uint64) bool {
	return slices.ContainsFunc(g.GetMembers(), func(m *flotillav1.GroupMember) bool { return m.NodeId == node && !m.Learner })
}

func countVoters(g *flotillav1.Group) (count int) {
	for _, m := range g.GetMembers() {
		if !m.Learner {
			count++
		}
	}
	return count
}

// learnerCopies returns the kind of copies that the learners of the groups need.
func (f Facts) learnerCopies(groups []uint64) copyKind {
	hasLearner := func(id uint64) bool { return countVoters(f.group(id)) < len(f.group(id).GetMembers()) }
	isHeld := func(r *flotillav1.HeldReplica) bool { return slices.Contains(groups, r.Group) }
	switch {
	case slices.ContainsFunc(f.Status.GetHolds().GetReplicas(), isHeld):
		return orderedCopies
	case slices.ContainsFunc(groups, hasLearner):
		return repairCopies
	}
	return noCopies
}
