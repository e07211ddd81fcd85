package topology

import (
	"fmt"
	"maps"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// FeatureLevel returns the feature level of the cluster.
func (s *State) FeatureLevel() uint32 { return max(protocol.Lowest, s.Level) }

// Has reports whether the cluster's feature level is at least the given one.
func (s *State) Has(level uint32) bool { return s.FeatureLevel() >= level }

// Node finds a node by ID.
func (s *State) Node(id raft.NodeID) (Node, bool) {
	return Find(s.Nodes, id)
}

// byRandomID finds the node with the given random ID.
func (s *State) byRandomID(id string) (Node, bool) {
	i := slices.IndexFunc(s.Nodes, func(n Node) bool { return n.RandomID == id })
	if i < 0 {
		return Node{}, false
	}
	return s.Nodes[i], true
}

// byName finds the node with the given name. Removed nodes have given up their names.
func (s *State) byName(name string) (Node, bool) {
	i := slices.IndexFunc(s.Nodes, func(n Node) bool { return n.Name == name && n.State != shardmap.NodeRemoved })
	if i < 0 {
		return Node{}, false
	}
	return s.Nodes[i], true
}

// IsUp reports whether a node is up or being drained.
func (s *State) IsUp(id raft.NodeID) bool {
	n, ok := s.Node(id)
	return ok && (n.State == shardmap.NodeUp || n.State == shardmap.NodeDraining)
}

// Group finds a group by ID.
func (s *State) Group(id raft.GroupID) (Group, bool) {
	return Find(s.Groups, id)
}

// Placement returns what operators have decided about the replicas of a group.
func (s *State) Placement(id raft.GroupID) Placement {
	p, _ := Find(s.Placements, id)
	p.Group = id
	return p
}

// DataGroups returns all groups except the config group.
func (s *State) DataGroups() []Group {
	if len(s.Groups) > 0 && s.Groups[0].ID == raft.ConfigGroup {
		return s.Groups[1:]
	}
	return s.Groups
}

// ServingGroups returns the groups that should have shards, sorted by ID.
func (s *State) ServingGroups() []raft.GroupID {
	var groups []raft.GroupID
	for _, g := range s.DataGroups() {
		if !g.Leaving {
			groups = append(groups, g.ID)
		}
	}
	return groups
}

// Operation finds a pending operation by ID.
func (s *State) Operation(id OperationID) (Operation, bool) {
	return Find(s.Operations, id)
}

// PendingFor finds the pending operation on a group; there is at most one.
func (s *State) PendingFor(id raft.GroupID) (Operation, bool) {
	for _, o := range s.Operations {
		if group, ok := o.Group(); ok && group == id {
			return o, true
		}
	}
	return Operation{}, false
}

// MembershipsChanging reports whether any group has a learner or a pending change of its
// members.
func (s *State) MembershipsChanging() bool {
	return slices.ContainsFunc(s.Operations, func(o Operation) bool {
		_, isChange := o.Body.(ChangeMembership)
		_, isRecover := o.Body.(Recover)
		return isChange || isRecover
	}) ||
		slices.ContainsFunc(s.Groups, func(g Group) bool {
			return slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Learner })
		})
}

// Config returns the current config. Its Num is 0 if there is none yet.
func (s *State) Config() Config {
	if len(s.Configs) == 0 {
		return Config{}
	}
	return s.Configs[len(s.Configs)-1]
}

// Query returns the config with the given number, or the latest one for 0.
func (s *State) Query(num shardmap.ConfigNum) (Config, error) {
	latest := s.Config()
	switch {
	case latest.Num == 0 || num > latest.Num:
		return Config{}, fmt.Errorf("%w: %d; the latest is %d", ErrNoConfig, num, latest.Num)
	case num == 0:
		return latest, nil
	case num < s.Configs[0].Num:
		return Config{}, &ForgottenConfigError{Num: num, Oldest: s.Configs[0].Num}
	}
	return s.Configs[num-s.Configs[0].Num], nil
}

// Owners returns the group that each shard is assigned to. If the config group was recovered from before its first
// config, there is no config, or at feature level 1 a config without owners. Each shard is then assigned to the
// group that serves it.
func (s *State) Owners() []raft.GroupID {
	if owners := s.Config().Owners; len(owners) > 0 {
		return owners
	}
	owners := make([]raft.GroupID, len(s.Shards))
	for i, assignment := range s.Shards {
		owners[i] = assignment.Group
	}
	return owners
}

// ShardsOf lists the shards that a group serves.
func (s *State) ShardsOf(group raft.GroupID) []shardmap.ShardID {
	var shards []shardmap.ShardID
	for i, a := range s.Shards {
		if a.Group == group {
			shards = append(shards, shardmap.ShardID(i))
		}
	}
	return shards
}

// ShardCounts returns how many shards each group serves.
func (s *State) ShardCounts() map[raft.GroupID]int {
	counts := make(map[raft.GroupID]int, len(s.Groups))
	for _, a := range s.Shards {
		counts[a.Group]++
	}
	return counts
}

// Move finds a move.
func (s *State) Move(id OperationID) (Move, bool) {
	return Find(s.Moves, id)
}

// MovingShards returns the active moves by shard.
func (s *State) MovingShards() map[shardmap.ShardID]Move {
	moving := make(map[shardmap.ShardID]Move)
	for _, m := range s.Moves {
		if m.Active() {
			moving[m.Shard] = m
		}
	}
	return moving
}

// MoveOfShard finds the active move of a shard.
func (s *State) MoveOfShard(shard shardmap.ShardID) (Move, bool) {
	for i := range s.Moves {
		if m := &s.Moves[i]; m.Shard == shard && m.Active() {
			return *m, true
		}
	}
	return Move{}, false
}

// MovesUnderWay returns the active moves that have begun, oldest first.
func (s *State) MovesUnderWay() []Move {
	var begun []Move
	for _, m := range s.Moves {
		if m.Active() && m.Begun {
			begun = append(begun, m)
		}
	}
	return begun
}

// MovesToPlan counts the shards that are not in their assigned group and have no move
// yet.
func (s *State) MovesToPlan() (n int) {
	if len(s.Configs) == 0 {
		return 0
	}
	moving, owners := s.MovingShards(), s.Owners()
	for i, assignment := range s.Shards {
		if _, ok := moving[shardmap.ShardID(i)]; !ok && assignment.Group != owners[i] {
			n++
		}
	}
	return n
}

// doubt finds the Doubt of a group.
func (s *State) doubt(id raft.GroupID) (Doubt, bool) {
	return Find(s.Doubts, id)
}

// Unsettled reports whether a group is in doubt after a recovery, and its shards still have to be compared with the
// shard table.
func (s *State) Unsettled(id raft.GroupID) bool {
	doubt, inDoubt := s.doubt(id)
	return inDoubt && !doubt.Settled
}

// MissingShards returns the shards that no group has, as far as is known.
func (s *State) MissingShards() map[shardmap.ShardID]bool {
	missing := make(map[shardmap.ShardID]bool)
	for _, doubt := range s.Doubts {
		for _, shard := range doubt.Missing {
			missing[shard] = true
		}
	}
	return missing
}

// Removed reports whether a replica was removed from its group. The second result is false if this state has no
// record of the replica. The replica may then be newer than the state, so it must not be deleted.
func (s *State) Removed(key raft.ReplicaKey) (removed, known bool) {
	g, ok := s.Group(key.Group)
	doubt, _ := s.doubt(key.Group)
	isMember := slices.ContainsFunc(g.Members, func(m shardmap.Member) bool { return m.Replica == key.Replica })
	switch {
	case doubt.Members && !isMember, !ok && s.Lost.Groups.contains(uint64(key.Group)):
		// The lost part of the log may have created the replica.
		return false, false
	case !ok:
		return key.Group <= s.LastGroup && key.Group != 0, key.Group <= s.LastGroup && key.Group != 0
	case key.Replica == 0 || key.Replica > g.LastReplica:
		return false, false
	}
	return !isMember, true
}

// Map returns the shard map, which all nodes and clients get. It shares Shards with s.
func (s *State) Map() *shardmap.Map {
	m := &shardmap.Map{
		ClusterID: s.ClusterID,
		Revision:  uint64(s.Revision),
		Config:    s.Config().Num,
		Shards:    s.Shards,
		Groups:    make([]shardmap.Group, 0, len(s.Groups)),
		Nodes:     make([]shardmap.Node, 0, len(s.Nodes)),
		Level:     s.Level,
		Access:    s.access(),
		Holds:     s.Holds.forMap(),
	}
	if s.Has(protocol.Level4) {
		m.GroupReplicas, m.CopyRate = uint32(s.Policy.Replicas), s.Policy.CopyRate
		m.RightsTimeout, m.MasterName = s.Policy.rightsTimeout(), s.Policy.MasterName
	}
	m.VerifyEvery = s.VerifyEvery()
	m.ClusterName, m.Hash = s.Policy.ClusterName, s.Policy.Hash
	m.KeyspaceEvents = s.Policy.KeyspaceEvents
	m.CopyMinRate = s.Policy.CopyMinRate
	// A group that has yet to report may still have the shards.
	if _, hasUnreported := s.Unreported(0); !hasUnreported {
		m.LostShards = slices.Sorted(maps.Keys(s.MissingShards()))
	}
	for _, g := range s.Groups {
		m.Groups = append(m.Groups, shardmap.Group{ID: g.ID, Members: g.Members, Preferred: FirstToAsk(s, g), Epoch: g.Epoch})
	}
	for _, n := range s.Nodes {
		if n.State != shardmap.NodeRemoved {
			_, onProbation := s.Probation(n.ID)
			m.Nodes = append(m.Nodes, shardmap.Node{ID: n.ID, Name: n.Name, Zone: n.Zone, State: n.State,
				Addr: n.Addr, GossipAddr: n.GossipAddr, RespAddr: n.RespAddr, HTTPAddr: n.HTTPAddr, OnProbation: onProbation})
		}
	}
	return m
}
