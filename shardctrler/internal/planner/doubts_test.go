package planner

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// rolledBackCluster is a cluster whose config group was recovered from an earlier state. The field actual is the real
// state of the groups and nodes.
type rolledBackCluster struct {
	*rapid.T
	topologytest.Cluster
	actual *topology.State
	// answer is the result of the last command.
	answer         any
	lastReplicaIDs map[raft.GroupID]raft.ReplicaID
	leaders        map[raft.GroupID]raft.NodeID
}

func (w *rolledBackCluster) mustApply(c topology.Command) {
	w.Helper()
	w.answer = w.Apply(c)
	if err, refused := w.answer.(error); refused {
		w.Fatalf("%+v was refused: %v", c, err)
	}
}

// observe returns an observation of the actual groups.
func (w *rolledBackCluster) observe() topology.Observed {
	var o topology.Observed
	for _, n := range w.State.Nodes {
		actualNode, _ := w.actual.Node(n.ID)
		if actualNode.State == shardmap.NodeRemoved {
			o.Nodes = append(o.Nodes, topology.ObservedNode{ID: n.ID, Silent: topology.DownAfter})
		} else {
			o.Nodes = append(o.Nodes, topology.ObservedNode{ID: n.ID, Alive: true, Ready: true, Cores: 1})
		}
	}
	for _, g := range w.actual.Groups {
		observed := topology.ObservedGroup{ID: g.ID, Epoch: g.Epoch, Term: 1, Leader: g.Members[0].Node}
		for _, m := range g.Members {
			if m.Node == w.leaders[g.ID] {
				observed.Leader = m.Node
			}
			observed.Members = append(observed.Members, topology.ObservedMember{Member: m})
		}
		o.Groups = append(o.Groups, observed)
	}
	return o
}

// turn commits and carries out one round of the reconciler's commands. It reports whether there was anything to do.
func (w *rolledBackCluster) turn() (busy bool) {
	o := w.observe()
	commands := topology.MembershipCommands(w.State, o)
	if planned := Plan(w.State, o); len(commands) == 0 && len(planned) > 0 {
		commands = append(commands, topology.CommitPlan(w.State, o, planned))
	}
	for _, c := range commands {
		w.mustApply(c)
		if planned, ok := c.(topology.Commit); ok {
			for i, err := range w.answer.(topology.Committed).Refused {
				if err != nil {
					w.Fatalf("the plan's own operation %+v was refused: %v", planned.Operations[i], err)
				}
			}
		}
	}
	for _, op := range slices.Clone(w.State.Operations) {
		busy = true
		w.carryOut(op)
	}
	for _, m := range w.State.MovesUnderWay() {
		busy = true
		w.actual.Shards[m.Shard] = shardmap.Assignment{Group: m.To, Generation: m.Generation + 1}
		w.mustApply(topology.ReportMove{Move: m.ID, State: topology.MoveDone, Bytes: -1})
	}
	w.checkReplicas()
	return busy || len(commands) > 0
}

func (w *rolledBackCluster) carryOut(op topology.Operation) {
	id, _ := op.Group()
	g, exists := w.actual.Group(id)
	switch b := op.Body.(type) {
	case topology.Settle:
		c := topology.ReportShards{Operation: op.ID, Epoch: g.Epoch}
		for i, assignment := range w.actual.Shards {
			if assignment.Group == id {
				c.Shards = append(c.Shards, topology.Claim{Shard: shardmap.ShardID(i), Generation: assignment.Generation, Serves: true})
			}
		}
		if w.State.IsNews(op, c) {
			w.mustApply(c)
		}
	case topology.ChangeMembership:
		for _, m := range b.Members {
			known := slices.ContainsFunc(g.Members, func(o shardmap.Member) bool { return o.Replica == m.Replica && o.Node == m.Node })
			if !known && m.Replica <= w.lastReplicaIDs[id] {
				w.Fatalf("group %d: replica ID %d is used again; the highest so far was %d", id, m.Replica, w.lastReplicaIDs[id])
			}
			w.lastReplicaIDs[id] = max(w.lastReplicaIDs[id], m.Replica)
		}
		g.Members, g.Epoch = slices.Clone(b.Members), b.Epoch+1
		i := slices.IndexFunc(w.actual.Groups, func(o topology.Group) bool { return o.ID == id })
		w.actual.Groups[i] = g
	case topology.TransferLeader:
		w.leaders[id] = b.To
		w.mustApply(topology.Finish{Operation: op.ID, Done: exists})
	default:
		w.mustApply(topology.Finish{Operation: op.ID, Done: exists})
	}
}

// checkReplicas checks that no actual member of a group counts as removed.
func (w *rolledBackCluster) checkReplicas() {
	for _, g := range w.actual.Groups {
		for _, m := range g.Members {
			if removed, _ := w.State.Removed(raft.ReplicaKey{Group: g.ID, Replica: m.Replica}); removed && g.ID != raft.ConfigGroup {
				w.Fatalf("replica %d of group %d counts as removed: the group has %s", m.Replica, g.ID, topology.MembersText(g.Members))
			}
		}
	}
}

// A config group that was rolled back rediscovers the actual state, whatever has happened since. No existing
// replica counts as removed, no ID is used twice, and in the end the table matches the groups.
func TestAConfigGroupThatWentBack(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		world := newPlanWorld(t)
		for i := range 4 {
			world.Apply(topology.Register{Registration: topologytest.RegistrationOf(fmt.Sprint("first", i))})
		}
		world.settle()
		oldState, oldIndex := world.State, world.Index
		lostEvents := rapid.IntRange(0, 12).Draw(t, "forgotten")
		for i := range 12 {
			if i == 12-lostEvents {
				oldState, oldIndex = world.State, world.Index
			}
			world.randomEvent(i)
			clear(world.dead)
			world.settle()
		}
		actual := *world.State
		actual.Groups, actual.Shards = slices.Clone(actual.Groups), slices.Clone(actual.Shards)
		w := &rolledBackCluster{T: t, Cluster: topologytest.Cluster{State: oldState, Index: oldIndex},
			actual: &actual, lastReplicaIDs: world.lastReplicaIDs, leaders: make(map[raft.GroupID]raft.NodeID)}

		takeOver := topology.TakeOver{ClusterID: "new", From: "cluster", Floor: 1 << 30}
		if _, refused := w.Apply(topology.TakeOver{ClusterID: "new", From: "another"}).(error); !refused {
			t.Fatal("a TakeOver that names another old cluster was accepted")
		}
		w.mustApply(takeOver)
		if revision := w.State.Revision; w.Apply(takeOver) != nil || w.State.Revision != revision {
			t.Fatal("a repeated TakeOver had an effect")
		}
		w.checkReplicas()
		for _, n := range actual.Nodes {
			if n.State != shardmap.NodeRemoved {
				w.mustApply(topology.Register{ClusterID: "new", Node: n.ID, Registration: n.Registration, Highest: protocol.Serving})
			}
		}
		for round := 0; w.turn(); round++ {
			if round > 300 {
				t.Fatalf("the recovery does not converge: doubts %+v, operations %+v, planned %+v, commands %+v, last %+v", w.State.Doubts,
					w.State.Operations, Plan(w.State, w.observe()), topology.MembershipCommands(w.State, w.observe()), w.State.Events[len(w.State.Events)-6:])
			}
			// An operator removes again the groups whose removal was lost.
			for _, g := range w.State.DataGroups() {
				if _, exists := actual.Group(g.ID); !exists && !g.Leaving && len(w.State.Doubts) <= 1+len(w.State.DataGroups())-len(actual.DataGroups()) {
					w.Apply(topology.RemoveGroup{Group: g.ID})
				}
			}
		}
		if !reflect.DeepEqual(w.State.Shards, actual.Shards) {
			t.Fatalf("the table is %v, the shards are %v; doubts %+v", w.State.Shards, actual.Shards, w.State.Doubts)
		}
		for _, g := range actual.Groups {
			if recorded, _ := w.State.Group(g.ID); !topology.SameMembers(recorded.Members, topology.SortedMembers(g.Members)) {
				t.Fatalf("group %d has the members %s, but the state says %s", g.ID, topology.MembersText(g.Members), topology.MembersText(recorded.Members))
			}
		}
		if len(w.State.Doubts) > 0 {
			t.Fatalf("got the doubts %+v, want none", w.State.Doubts)
		}
		if err := topology.CheckState(w.State); err != nil {
			t.Fatal(err)
		}
	})
}
