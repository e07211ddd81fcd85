package topology_test

import (
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// succession is a cluster of the nodes a to d, which have replicas, and e, which has none.
type succession struct {
	*topologytest.Cluster
	t *testing.T
}

func newSuccession(t *testing.T, level uint32) succession {
	c := succession{topologytest.AfterBringUp(t, planner.Plan), t}
	c.MustApply(t, topology.Register{Registration: topologytest.RegistrationOf("e")})
	c.MustApply(t, topology.RaiseLevel{Level: level, Nodes: []raft.NodeID{1, 2, 3, 4, 5}})
	return c
}

// fromDisk returns the registration of a data directory.
func fromDisk(randomID, name string, id raft.NodeID) topology.Register {
	r := topologytest.RegistrationOf(name)
	r.RandomID = randomID
	return topology.Register{Node: id, Registration: r, Highest: protocol.Highest}
}

func (c succession) setState(id raft.NodeID, state shardmap.NodeState) error {
	commit := topology.Commit{Operations: []topology.Operation{{Body: topology.SetNodeState{Node: id, State: state}}}}
	return c.MustApply(c.t, commit).(topology.Committed).Refused[0]
}

// pass delays the next entry. The harness stamps each entry with its index, in seconds.
func (c succession) pass(d time.Duration) { c.Index += raft.Index(d / time.Second) }

func (c succession) lose(id raft.NodeID) {
	c.t.Helper()
	if err := c.setState(id, shardmap.NodeDown); err != nil {
		c.t.Fatal(err)
	}
	c.pass(topology.ReplaceAfter(c.State.Policy))
}

func (c succession) wantNames(want ...string) {
	c.t.Helper()
	var names []string
	for _, n := range c.State.Map().Nodes {
		names = append(names, n.Name)
	}
	if !slices.Equal(names, want) {
		c.t.Fatalf("the nodes are %q, want %q", names, want)
	}
}

func TestANameIsTakenOnlyFromALostNode(t *testing.T) {
	c, successor := newSuccession(t, protocol.Level8), fromDisk("new", "b", 0)
	c.pass(time.Hour)
	c.WantRefusal(t, successor, "belongs to node 2")

	c.MustApply(t, topology.MaintainNode{Node: 2, For: time.Hour})
	c.lose(2)
	c.WantRefusal(t, successor, "belongs to node 2")
	c.MustApply(t, topology.MaintainNode{Node: 2, End: true})

	_ = c.setState(2, shardmap.NodeUp)
	_ = c.setState(2, shardmap.NodeDown)
	c.pass(topology.ReplaceAfter(c.State.Policy) - 2*time.Second)
	c.WantRefusal(t, successor, "belongs to node 2")
	replicas := topology.ReplicasAt(c.State, 2)
	if got := c.MustApply(t, successor).(topology.Registered).Node; got != 6 {
		t.Errorf("the successor is node %d, want 6", got)
	}
	c.wantNames("a", "b.replaced-2", "c", "d", "e", "b")
	if old, fresh := topology.ReplicasAt(c.State, 2), topology.ReplicasAt(c.State, 6); old != replicas || fresh != 0 {
		t.Errorf("the old node has %d replicas and its successor %d, want %d and 0", old, fresh, replicas)
	}
	c.WantRefusal(t, fromDisk("another", "b", 0), "belongs to node 6")
}

func TestNoNameIsTakenBelowLevel8(t *testing.T) {
	c := newSuccession(t, protocol.Level7)
	c.lose(2)
	c.WantRefusal(t, fromDisk("new", "b", 0), "belongs to node 2")
}

func TestNoTwoNodesGetOneName(t *testing.T) {
	c := newSuccession(t, protocol.Level8)
	c.MustApply(t, fromDisk("odd", "b.replaced-2", 0))
	c.lose(2)
	c.WantRefusal(t, fromDisk("new", "b", 0), "belongs to node 2")
	c.WantRefusal(t, fromDisk("random-c", "a", 3), "belongs to node 1")
}

func TestAReplacedNodeReturns(t *testing.T) {
	c, old := newSuccession(t, protocol.Level8), fromDisk("random-b", "b", 2)
	c.lose(2)
	c.MustApply(t, fromDisk("new", "b", 0))
	if changes, err := topology.TryRegister(c.State, old, c.State.Time); changes || err != nil {
		t.Errorf("the return changes the state (%v), or is refused (%v)", changes, err)
	}
	old.Addr = "elsewhere:7000"
	c.MustApply(t, old)
	c.wantNames("a", "b.replaced-2", "c", "d", "e", "b")
	c.lose(6)
	c.MustApply(t, old)
	c.wantNames("a", "b", "c", "d", "e", "b.replaced-6")
}

// A recovery of the config group may forget a successor, on which groups already have replicas.
func TestAForgottenSuccessorIsAdmitted(t *testing.T) {
	c := newSuccession(t, protocol.Level8)
	c.MustApply(t, topology.TakeOver{ClusterID: "recovered", From: "cluster"})
	c.MustApply(t, fromDisk("new", "b", 6))
	c.wantNames("a", "b", "c", "d", "e", "b.replaced-6")
	c.lose(6)
	if c.setState(6, shardmap.NodeRemoved) == nil {
		t.Error("a node was removed before the groups had confirmed their members")
	}
}

func TestOnlyAnObsoleteRecordIsRemoved(t *testing.T) {
	c := newSuccession(t, protocol.Level8)
	wantKept := func(id raft.NodeID, why string) {
		t.Helper()
		if c.setState(id, shardmap.NodeRemoved) == nil {
			t.Fatalf("node %d was removed, although %s", id, why)
		}
	}
	c.lose(2)
	c.MustApply(t, fromDisk("new b", "b", 0))
	wantKept(2, "it has replicas")
	c.lose(5)
	wantKept(5, "it has no successor")
	c.MustApply(t, fromDisk("new e", "e", 0))
	_ = c.setState(5, shardmap.NodeUp)
	wantKept(5, "it runs")
	c.lose(5)
	if err := c.setState(5, shardmap.NodeRemoved); err != nil {
		t.Fatal(err)
	}
	c.wantNames("a", "b.replaced-2", "c", "d", "b", "e")
	c.WantRefusal(t, fromDisk("random-e", "e", 5), "was removed")
}
