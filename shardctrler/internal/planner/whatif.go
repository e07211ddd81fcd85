package planner

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/phrase"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// WhatIf is a hypothetical change for a dry run.
type WhatIf struct {
	// Command is applied if it is not nil.
	Command topology.Command
	// Groups is the number of groups to add after the other changes.
	Groups int
	// The field Lose lists the nodes that fail permanently.
	Lose []raft.NodeID
	// The field Add holds the zone of each node that joins.
	Add []string
}

// Forecast is a forecast of what the planner would do after a change, if nothing else happened and every operation
// succeeded.
type Forecast struct {
	// Shards is sorted by shard.
	Shards []ShardChange
	// Replicas and Leaders are sorted by group.
	Replicas []ReplicaChange
	Leaders  []LeaderChange
	// Steps holds the planned operations in order, with their reasons.
	Steps []topology.Operation
	// The field Copied is the total size in bytes of all moves and new replicas, counted once for each receiving
	// replica.
	Copied uint64
	// Nodes is sorted by node.
	Nodes []NodeChange
	// Waits describes the problems that would remain at the end, such as a group without a majority.
	Waits []string
	// IsCutShort is true if the forecast lacks later steps, because planning took too many rounds.
	IsCutShort bool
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
	// Disk is the size of the node's disk, or 0 if that is unknown.
	Disk uint64
}

// ReplicaChange is a group whose replicas would be on other nodes.
type ReplicaChange struct {
	Group  raft.GroupID
	Before []raft.NodeID
	// After is empty if the group would be removed.
	After []raft.NodeID
	// Created is true if the group would be new.
	Created bool
	// Bytes is the size of one replica after the change.
	Bytes uint64
}

// LeaderChange is a group that another node should lead.
type LeaderChange struct {
	Group    raft.GroupID
	From, To raft.NodeID
}

// forecastRounds limits the number of plans in one dry run.
const forecastRounds = 2_000

// Predict simulates a change. In a large cluster that can take seconds, so it calls
// checkCanceled between two plans, and returns that function's error if there is one.
func Predict(checkCanceled func() error, s *topology.State, o topology.Observed, w WhatIf) (Forecast, error) {
	f := newDryRun(s, o)
	// A pause only delays copies, so the forecast shows what follows it.
	resumed := *s
	resumed.Holds.Pause = shardmap.Period{}
	f.state = &resumed
	for i, zone := range w.Add {
		name := fmt.Sprintf("new-%d", i+1)
		reg := topology.Registration{RandomID: "what-if-" + name, Name: name, Zone: zone, Addr: name + ":0"}
		register := topology.Register{Registration: reg, Highest: s.FeatureLevel()}
		if err := f.apply(register); err != nil {
			return Forecast{}, err
		}
		id := f.state.LastNode
		f.observed.Nodes = append(f.observed.Nodes, topology.ObservedNode{ID: id, Alive: true, Ready: true})
	}
	f.assumeMedianHardware()
	for _, id := range w.Lose {
		i := slices.IndexFunc(f.observed.Nodes, func(n topology.ObservedNode) bool { return n.ID == id })
		if n, ok := s.Node(id); !ok || n.State == shardmap.NodeRemoved || i < 0 {
			return Forecast{}, topology.Invalidf("there is no node %d", phrase.Node(id))
		}
		f.observed.Nodes[i] = topology.ObservedNode{ID: id, Silent: topology.ReplaceAfter(s.Policy) + topology.DownAfter}
		if s.Maintenances.Has(id) {
			// Maintenance only delays the replacement of a node that never returns.
			if err := f.apply(topology.MaintainNode{Node: id, End: true}); err != nil {
				return Forecast{}, err
			}
		}
	}
	if w.Command != nil {
		if err := CheckRoom(f.state, f.observe(), w.Command); err != nil {
			return Forecast{}, err
		}
		if err := f.apply(w.Command); err != nil {
			return Forecast{}, err
		}
	}
	if w.Groups != 0 {
		addGroups, err := AddGroupsCommand(f.state, f.observe(), w.Groups, 0)
		if err == nil {
			err = f.apply(addGroups)
		}
		if err != nil {
			return Forecast{}, err
		}
	}
	var forecast Forecast
	for round := 0; ; round++ {
		if err := checkCanceled(); err != nil {
			return Forecast{}, err
		}
		observed := f.observe()
		if f.leader(raft.ConfigGroup) == 0 {
			forecast.Waits = append(forecast.Waits, "the config group would have no majority, so nothing would be repaired or moved")
			break
		}
		planned, notes := PlanWithNotes(f.state, observed)
		if len(planned) == 0 && len(f.state.Operations) == 0 && len(f.state.MovingShards()) == 0 {
			awaited := f.awaitedNodes()
			if len(awaited) > 0 && len(w.Lose) > 0 {
				forecast.Waits = append(forecast.Waits, f.outlastOutage(awaited))
				continue
			}
			if len(awaited) > 0 {
				forecast.Waits = append(forecast.Waits, outageText(f.state, awaited...))
			}
			forecast.Waits = append(forecast.Waits, notes.AllWarnings()...)
			break
		}
		if round >= forecastRounds {
			forecast.IsCutShort = true
			forecast.Waits = append(forecast.Waits, fmt.Sprintf("planning stopped after %d rounds: later steps are not shown", forecastRounds))
			break
		}
		forecast.Steps = append(forecast.Steps, planned...)
		if err := f.apply(topology.Commit{Operations: planned}); err != nil {
			return Forecast{}, err
		}
		if err := f.carryOut(); err != nil {
			return Forecast{}, err
		}
	}
	f.recordChanges(s, o, &forecast)
	f.recordBytes(&forecast)
	return forecast, nil
}

// recordChanges records how the state differs from the given earlier state.
func (f *dryRun) recordChanges(before *topology.State, o topology.Observed, forecast *Forecast) {
	after := f.state
	for i, assignment := range before.Shards {
		if to := after.Shards[i]; to.Group != assignment.Group {
			forecast.Shards = append(forecast.Shards, ShardChange{Shard: shardmap.ShardID(i), From: assignment.Group, To: to.Group, Bytes: uint64(f.shardBytes[i])})
		}
	}
	for _, g := range after.Groups {
		previous, existed := before.Group(g.ID)
		from, to := nodesOf(previous.Members), nodesOf(g.Members)
		if !slices.Equal(from, to) {
			forecast.Replicas = append(forecast.Replicas, ReplicaChange{Group: g.ID, Before: from, After: to, Created: !existed})
		}
		observed, _ := o.Group(g.ID)
		if existed && previous.Preferred != g.Preferred && f.leader(g.ID) != 0 {
			forecast.Leaders = append(forecast.Leaders, LeaderChange{Group: g.ID, From: previous.Preferred, To: g.Preferred})
		} else if from, to := observed.Leader, f.leader(g.ID); to != from && to != 0 && (after.Maintenances.Has(from) || before.Maintenances.Has(to)) {
			// Maintenance moves leaders without changing the preferences.
			forecast.Leaders = append(forecast.Leaders, LeaderChange{Group: g.ID, From: from, To: to})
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
			forecast.Waits = append(forecast.Waits, fmt.Sprintf("group %d would have no majority", g.ID))
		case g.ID != raft.ConfigGroup && voters < want:
			forecast.Waits = append(forecast.Waits, fmt.Sprintf("group %d would have %d of %d replicas", g.ID, voters, want))
		}
	}
	for _, g := range before.Groups {
		if _, exists := after.Group(g.ID); !exists {
			forecast.Replicas = append(forecast.Replicas, ReplicaChange{Group: g.ID, Before: nodesOf(g.Members)})
		}
	}
	slices.SortFunc(forecast.Replicas, func(a, b ReplicaChange) int { return cmp.Compare(a.Group, b.Group) })
}

// nodesOf returns the nodes of members, sorted by ID.
func nodesOf(members []shardmap.Member) []raft.NodeID {
	nodes := make([]raft.NodeID, 0, len(members))
	for _, m := range members {
		nodes = append(nodes, m.Node)
	}
	slices.Sort(nodes)
	return nodes
}

// recordBytes records how much was copied, and what the groups and nodes store.
func (f *dryRun) recordBytes(forecast *Forecast) {
	forecast.Copied = uint64(f.copiedBytes)
	groups := f.groupBytes()
	for i := range forecast.Replicas {
		forecast.Replicas[i].Bytes = uint64(groups[forecast.Replicas[i].Group])
	}
	stored := f.storedBytes()
	for _, n := range f.state.Nodes {
		if n.State != shardmap.NodeRemoved || f.storedAtStart[n.ID] > 0 {
			forecast.Nodes = append(forecast.Nodes, NodeChange{Node: n.ID, Name: n.Name,
				Before: uint64(f.storedAtStart[n.ID]), After: uint64(stored[n.ID]), Disk: observedNodeOf(&f.observed, n.ID).Disk.Total})
		}
	}
}
