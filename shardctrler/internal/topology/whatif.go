package topology

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// WhatIf is a change that is only assumed.
type WhatIf struct {
	Command Command       // nil: none
	Groups  int           // to be added after the other changes
	Lose    []raft.NodeID // that fail for good
	Add     []string      // the zone of each node that joins
}

// Foresight is what the planner would do after a change, if nothing else happened and
// all groups obeyed.
type Foresight struct {
	Shards   []ShardChange   // ascending by shard
	Replicas []ReplicaChange // ascending by group
	Leaders  []LeaderChange  // likewise
	Steps    []Operation     // in order, with their reasons
	// Copied is the bytes of all moves and new replicas, counted for each replica that gets them.
	Copied uint64
	Nodes  []NodeChange // ascending; none if no sizes are known
	// Waits lists what would still be missing at the end.
	Waits []string
}

// ShardChange is a shard that would go to another group.
type ShardChange struct {
	Shard    shardmap.ShardID
	From, To raft.GroupID
	Bytes    uint64
}

// NodeChange is what a node stores now, and what it would store, in bytes.
type NodeChange struct {
	Node          raft.NodeID
	Name          string
	Before, After uint64
	Disk          uint64 // 0: not known
}

// ReplicaChange is a group whose replicas would be on other nodes.
type ReplicaChange struct {
	Group   raft.GroupID
	Before  []raft.NodeID
	After   []raft.NodeID // none: the group would be gone
	Created bool          // the group would be new
	Bytes   uint64        // of one replica afterwards
}

// LeaderChange is a group that another node should lead.
type LeaderChange struct {
	Group    raft.GroupID
	From, To raft.NodeID
}

// foreseeRounds limits the number of plans.
const foreseeRounds = 2_000

// Foresee simulates a change. In a large cluster that can take seconds, so it calls
// stop between two plans, and returns its error if there is one.
func Foresee(stop func() error, s *State, o Observed, w WhatIf) (Foresight, error) {
	f := newForesee(s, o)
	for i, zone := range w.Add {
		name := fmt.Sprintf("new-%d", i+1)
		reg := Registration{RandomID: "what-if-" + name, Name: name, Zone: zone, Addr: name + ":0"}
		register := Register{Registration: reg}
		if s.Has(protocol.Level2) {
			register.Highest = s.FeatureLevel()
		}
		if err := f.apply(register); err != nil {
			return Foresight{}, err
		}
		id := f.state.LastNode
		f.now.Nodes = append(f.now.Nodes, ObservedNode{ID: id, Alive: true, Ready: true})
	}
	f.assumeUsual()
	for _, id := range w.Lose {
		i := slices.IndexFunc(f.now.Nodes, func(n ObservedNode) bool { return n.ID == id })
		if n, ok := s.node(id); !ok || n.State == shardmap.NodeRemoved || i < 0 {
			return Foresight{}, Invalidf("there is no node %d", id)
		}
		f.now.Nodes[i] = ObservedNode{ID: id, Silent: s.Policy.replaceAfter() + DownAfter}
	}
	if w.Command != nil {
		if err := CheckRoom(f.state, f.observe(), w.Command); err != nil {
			return Foresight{}, err
		}
		if err := f.apply(w.Command); err != nil {
			return Foresight{}, err
		}
	}
	if w.Groups != 0 {
		join, err := Join(f.state, f.observe(), w.Groups, 0)
		if err == nil {
			err = f.apply(join)
		}
		if err != nil {
			return Foresight{}, err
		}
	}
	var ahead Foresight
	for round := 0; ; round++ {
		if err := stop(); err != nil {
			return Foresight{}, err
		}
		planned, notes := PlanWithNotes(f.state, f.observe())
		if len(planned) == 0 && len(f.state.Operations) == 0 && len(f.state.MovingShards()) == 0 {
			ahead.Waits = notes.Warnings
			break
		}
		if round == foreseeRounds {
			ahead.Waits = append(ahead.Waits, fmt.Sprintf("planning stopped after %d rounds: later steps are not shown", foreseeRounds))
			break
		}
		ahead.Steps = append(ahead.Steps, planned...)
		if err := f.apply(Commit{Operations: planned}); err != nil {
			return Foresight{}, err
		}
		if err := f.carryOut(); err != nil {
			return Foresight{}, err
		}
	}
	f.compare(s, &ahead)
	f.compareBytes(s, &ahead)
	return ahead, nil
}

// compare records how the state has changed since before.
func (f *foresee) compare(before *State, ahead *Foresight) {
	after := f.state
	for i, at := range before.Shards {
		if to := after.Shards[i]; to.Group != at.Group {
			ahead.Shards = append(ahead.Shards, ShardChange{Shard: shardmap.ShardID(i), From: at.Group, To: to.Group, Bytes: uint64(f.bytes[i])})
		}
	}
	for _, g := range after.Groups {
		was, existed := before.Group(g.ID)
		from, to := nodesOf(was.Members), nodesOf(g.Members)
		if !slices.Equal(from, to) {
			ahead.Replicas = append(ahead.Replicas, ReplicaChange{Group: g.ID, Before: from, After: to, Created: !existed})
		}
		if existed && was.Preferred != g.Preferred && f.leader(g.ID) != 0 {
			ahead.Leaders = append(ahead.Leaders, LeaderChange{Group: g.ID, From: was.Preferred, To: g.Preferred})
		}
		voters := 0
		for _, m := range g.Members {
			if !m.Learner && f.alive(m.Node) {
				voters++
			}
		}
		want := int(after.Policy.Replicas)
		switch {
		case f.leader(g.ID) == 0:
			ahead.Waits = append(ahead.Waits, fmt.Sprintf("group %d would have no majority", g.ID))
		case g.ID != raft.ConfigGroup && voters < want:
			ahead.Waits = append(ahead.Waits, fmt.Sprintf("group %d would have %d of %d replicas", g.ID, voters, want))
		}
	}
	for _, g := range before.Groups {
		if _, exists := after.Group(g.ID); !exists {
			ahead.Replicas = append(ahead.Replicas, ReplicaChange{Group: g.ID, Before: nodesOf(g.Members)})
		}
	}
	slices.SortFunc(ahead.Replicas, func(a, b ReplicaChange) int { return cmp.Compare(a.Group, b.Group) })
	if after.tooManyDown() {
		ahead.Waits = append(ahead.Waits, "more than a third of the nodes would be down, so nothing would be replaced until some return or are removed")
	}
}

// nodesOf returns the nodes of members, ascending.
func nodesOf(members []shardmap.Member) []raft.NodeID {
	nodes := make([]raft.NodeID, 0, len(members))
	for _, m := range members {
		nodes = append(nodes, m.Node)
	}
	slices.Sort(nodes)
	return nodes
}

// compareBytes records how much was copied, and what the groups and nodes store.
func (f *foresee) compareBytes(before *State, ahead *Foresight) {
	ahead.Copied = uint64(f.copied)
	groups := f.groupBytes()
	for i := range ahead.Replicas {
		ahead.Replicas[i].Bytes = uint64(groups[ahead.Replicas[i].Group])
	}
	if !before.Has(protocol.Level4) {
		return
	}
	stored := f.storedBytes()
	for _, n := range f.state.Nodes {
		if n.State != shardmap.NodeRemoved || f.stored[n.ID] > 0 {
			ahead.Nodes = append(ahead.Nodes, NodeChange{Node: n.ID, Name: n.Name,
				Before: uint64(f.stored[n.ID]), After: uint64(stored[n.ID]), Disk: f.now.node(n.ID).Disk.Total})
		}
	}
}
