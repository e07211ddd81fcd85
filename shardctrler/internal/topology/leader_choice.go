package topology

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file chooses the node that the shard map names as each group's leader, which clients try first. Its results must not
// change without a new feature level, because one revision of the map must have the same content in all releases. The
// planner uses these rules too; to choose other leaders there, give it a rule of its own.

// BestLeaders narrows nodes down to those that are not on probation, then to the fastest, and then to those in the
// zone for leaders. It skips a step that would leave no node.
func BestLeaders(s *State, g Group, nodes []raft.NodeID) []raft.NodeID {
	nodes = FastestLeaders(s, g, GoodNodesOrAll(nodes, func(id raft.NodeID) bool { return s.IsTrusted(id) }))
	if s.Policy.LeaderZone == "" {
		return nodes
	}
	return GoodNodesOrAll(nodes, func(id raft.NodeID) bool {
		n, _ := s.Node(id)
		return n.Zone == s.Policy.LeaderZone
	})
}

// GoodNodesOrAll returns the nodes for which isGood is true, or all nodes if it is true for none.
func GoodNodesOrAll(nodes []raft.NodeID, isGood func(raft.NodeID) bool) []raft.NodeID {
	isBad := func(id raft.NodeID) bool { return !isGood(id) }
	if !slices.ContainsFunc(nodes, isGood) || !slices.ContainsFunc(nodes, isBad) {
		return nodes
	}
	return slices.DeleteFunc(slices.Clone(nodes), isBad)
}

// FirstToAsk returns the preferred leader of a group for the shard map. Clients try that node first, so while it
// is down, slow or in maintenance, the map names another voter that is up instead. All releases must report the same map
// for the same state, so each rule waits for its feature level.
func FirstToAsk(s *State, g Group) raft.NodeID {
	if n, _ := s.Node(g.Preferred); (n.State != shardmap.NodeDown && !MustHandOver(s, n.ID)) || !s.Has(protocol.Level5) {
		return g.Preferred
	}
	var voters []raft.NodeID
	for _, m := range g.Members {
		if n, known := s.Node(m.Node); known && n.State == shardmap.NodeUp && !m.Learner && !s.Maintenances.Has(n.ID) {
			voters = append(voters, m.Node)
		}
	}
	if s.Policy.Hash == shardmap.Slots && s.Has(protocol.Level7) {
		return standInForSlots(s, g, voters)
	}
	if voters = FastestLeaders(s, g, voters); len(voters) == 0 || slices.Contains(voters, g.Preferred) {
		return g.Preferred
	}
	return voters[0]
}

// standInForSlots chooses the voter that leads in place of the preferred leader, in a cluster with Redis hash slots. It uses
// the state alone, so that the map and the planner agree. The groups of one preferred leader rotate over their best voters.
func standInForSlots(s *State, g Group, voters []raft.NodeID) raft.NodeID {
	if voters = BestLeaders(s, g, voters); len(voters) == 0 || slices.Contains(voters, g.Preferred) {
		return g.Preferred
	}
	turn := 0
	for i := 0; i < len(s.Groups) && s.Groups[i].ID < g.ID; i++ {
		if s.Groups[i].Preferred == g.Preferred {
			turn++
		}
	}
	slices.Sort(voters)
	return voters[turn%len(voters)]
}

// SpeedInGroup is like SpeedAsLeader, but also ignores the distance of a node that an operator has chosen for the group.
func SpeedInGroup(s *State, g Group, id raft.NodeID) Speed {
	if r, _ := Find(s.Speeds, id); id == g.Preferred && r.Verdict.Speed == Distant && slices.Contains(r.chosenFor, g.ID) {
		return Fast
	}
	return SpeedAsLeader(s, id)
}

// MustHandOver reports whether a node should give up its leaderships without delay.
func MustHandOver(s *State, id raft.NodeID) bool { return s.IsSlow(id) || s.Maintenances.Has(id) }

// FastestLeaders narrows nodes down to those with the best speed among them. The group may be zero.
func FastestLeaders(s *State, g Group, nodes []raft.NodeID) []raft.NodeID {
	best := Slow
	for _, id := range nodes {
		best = min(best, SpeedInGroup(s, g, id))
	}
	return GoodNodesOrAll(nodes, func(id raft.NodeID) bool { return SpeedInGroup(s, g, id) == best })
}
