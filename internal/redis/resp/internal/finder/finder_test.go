package finder

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/redis/pubsub"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// threeNodes is a cluster of three nodes, as node 1 sees it.
type threeNodes struct {
	// silent[id] is true if the node with that ID does not respond.
	silent [4]atomic.Bool
	// areKilled is true if the silent nodes have closed their connections.
	areKilled bool
}

func (c *threeNodes) Map() *shardmap.Map {
	m := new(shardmap.Map)
	for id := raft.NodeID(1); id <= 3; id++ {
		m.Nodes = append(m.Nodes, shardmap.Node{ID: id, RespAddr: fmt.Sprintf("n%d:7002", id)})
	}
	return m
}

func (c *threeNodes) Self() raft.NodeID          { return 1 }
func (c *threeNodes) Serves(id raft.NodeID) bool { return !c.silent[id].Load() }
func (c *threeNodes) Hangs(id raft.NodeID) bool  { return c.silent[id].Load() && !c.areKilled }
func (c *threeNodes) Alone() bool                { return c.silent[2].Load() && c.silent[3].Load() }

// TestTheFirstNodeTakesClients starts with a node that is alone in the map. It then learns about other nodes before it
// hears from them. That must not count as an outage.
func TestTheFirstNodeTakesClients(t *testing.T) {
	nodes := new(threeNodes)
	f := New(nodes, nodes.Map, nil)
	listed := listNodes(nodes.Map())
	now := time.Now()
	nodes.silent[2].Store(true)
	nodes.silent[3].Store(true)
	f.chooseActive(listed[:1], 0, now)
	f.chooseActive(listed, 0, now)
	nodes.silent[2].Store(false)
	nodes.silent[3].Store(false)
	if got := f.chooseActive(listed, 0, now); len(got) != 3 {
		t.Errorf("nodes %v take clients, want all", got)
	}
}

func TestWhichNodesAcceptClients(t *testing.T) {
	nodes := new(threeNodes)
	f := New(nodes, nodes.Map, pubsub.New(pubsub.Options{}))
	began := time.Now()
	for _, step := range []struct {
		second int
		// silentIDs has a digit for each node that does not respond. Node IDs begin at 1.
		silentIDs string
		// wantIndexes lists the nodes that take clients, by their index in the topology, which begins at 0.
		wantIndexes []int
		situation   string
	}{
		{0, "3", []int{0, 1}, "one has not started"},
		{1, "", []int{0, 1, 2}, "a new node takes clients at once"},
		{2, "2", []int{0, 2}, "one is lost"},
		{3, "", []int{0, 2}, "the node that is back may be lost again"},
		{12, "", []int{0, 1, 2}, "it has been back for ten seconds"},
		{13, "23", []int{1, 2}, "this node is cut off"},
		{14, "", []int{1, 2}, "this node may be cut off again"},
		{15, "13", []int{1}, "this node stops, and another is lost"},
		{16, "2", []int{0, 2}, "nodes that have just come back are better than none"},
	} {
		for id := range nodes.silent {
			nodes.silent[id].Store(strings.Contains(step.silentIDs, fmt.Sprint(id)))
		}
		f.Update(began.Add(time.Duration(step.second) * time.Second))
		if got := f.Topology().active; !slices.Equal(got, step.wantIndexes) {
			t.Errorf("%s: the nodes with the indexes %v take clients, want %v", step.situation, got, step.wantIndexes)
		}
	}
}

// After a recovery, the only survivor serves all groups, although the map still lists the lost nodes.
func TestARecoveredSurvivorKeepsItsClients(t *testing.T) {
	for voter, wantOwn := range map[raft.NodeID]bool{1: true, 2: false} {
		nodes := new(threeNodes)
		nodes.silent[2].Store(true)
		nodes.silent[3].Store(true)
		m := nodes.Map()
		m.Groups = []shardmap.Group{
			{ID: 2, Members: []shardmap.Member{{Node: 1}, {Node: 3, Learner: true}}},
			{ID: 3, Members: []shardmap.Member{{Node: voter}}},
		}
		f := New(nodes, func() *shardmap.Map { return m }, nil)
		f.Update(time.Now())
		if got := f.Topology().Owns(0); got != wantOwn {
			t.Errorf("if node %d has the last group, node 1 takes clients: %t, want %t", voter, got, wantOwn)
		}
	}
}
