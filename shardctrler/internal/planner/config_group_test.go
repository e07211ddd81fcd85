package planner

import (
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// newPlainWorld returns a world at rest whose nodes are alike, with a fixed number of groups.
func newPlainWorld(t *testing.T, nodes int, zones string, replicas, groups uint64) *wideWorld {
	w := newWideWorld(t.Fatalf, 1, worldSpec{
		init:  topology.Init{Level: protocol.Serving, Shards: 32, Replicas: replicas, Groups: groups},
		nodes: machines(nodes, zones, 4, 100*gb), dataBytes: 10 * gb,
	})
	w.bringUp()
	w.rest()
	return w
}

func (w *wideWorld) mustOrder(orders ...topology.Command) { w.ordering(orders...)() }

// mustReachGoals checks that the cluster reaches its goals without an operator.
func (w *wideWorld) mustReachGoals() {
	w.rest()
	if goals := w.unreachedGoals(); len(goals) > 0 {
		w.fail("%v\n%s", goals, w.story())
	}
}

func TestTheConfigGroupIsDrainedToASingleNewNode(t *testing.T) {
	w := newPlainWorld(t, 3, "a", 1 /* replicas */, 3 /* groups */)
	w.join(machines(1, "a", 4, 100*gb)...)
	w.mustOrder(topology.DrainNodes{Nodes: []raft.NodeID{1, 2, 3}})
	w.mustReachGoals()
}

func TestTheConfigGroupDoesNotShrinkWhileAFreeNodeRestarts(t *testing.T) {
	w := newPlainWorld(t, 4, "a", 1 /* replicas */, 3 /* groups */)
	g, _ := w.state.Group(raft.ConfigGroup)
	free := w.freeNodes(g)[0]
	w.stop(free)
	w.mustOrder(topology.DrainNode{Node: g.Members[1].Node})
	for range 10 {
		w.step(worldStep)
	}
	if voters := votersOf(w.members[raft.ConfigGroup]); len(voters) != 3 {
		t.Fatalf("the config group has the voters %s, want three", topology.MembersText(voters))
	}
	w.restart(free)
	w.mustReachGoals()
}

func TestAnOrderOnTheConfigGroupSaysThatItWaitsForItsTarget(t *testing.T) {
	w := newPlainWorld(t, 6, "a", 1 /* replicas */, 1 /* groups */)
	g, _ := w.state.Group(raft.ConfigGroup)
	target := w.freeNodes(g)[0]
	w.mustOrder(topology.MoveReplica{Group: g.ID, From: g.Members[1].Node, To: target})
	w.stop(target)
	w.rest()
	if obstacles := w.checkRest(); len(obstacles) != 1 || !strings.Contains(obstacles[0].text, "to respond") {
		t.Fatalf("the obstacles are %+v, want the node that is down", obstacles)
	}
}

// The config group shrinks to three voters, of which two are down. So the drain must wait for one of them.
func TestADrainOfTheConfigGroupNamesTheVoterThatItWaitsFor(t *testing.T) {
	w := newPlainWorld(t, 5, "a", 1 /* replicas */, 1 /* groups */)
	w.mustOrder(topology.Set{Name: topology.SettingReplaceAfter, Number: uint64((1000 * time.Hour).Milliseconds())})
	w.join(machines(1, "a", 4, 100*gb)...)
	w.stop(4)
	w.stop(5)
	w.mustOrder(topology.DrainNodes{Nodes: []raft.NodeID{1, 2, 3}})
	w.finish()
}
