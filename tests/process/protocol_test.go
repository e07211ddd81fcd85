//go:build process && long

package process

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestTwoBuilds runs a binary that supports only the next feature level alongside a cluster. As a new node, it is
// refused. As a member that was upgraded too early, it is ignored. Each side logs the mismatch once, the other nodes
// keep serving, and the member catches up once it runs the right build again.
func TestTwoBuilds(t *testing.T) {
	t.Parallel()
	nextLevelBinary := buildTagged(t, "protocolnext")
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	r := rows{count: 1_000, seed: 1}
	mismatchMessage := func(older, newer string) string {
		return fmt.Sprintf("%s supports feature levels up to %d, but %s requires level %d: upgrade %[1]s first",
			older, protocol.Highest, newer, protocol.Highest+1)
	}

	t.Log("a new node")
	refusal := mismatchMessage("the cluster", "node n4")
	c.Binary = nextLevelBinary
	c.Start(c.AddNode())
	c.Binary = ""
	joiner := c.Process(3)
	joiner.WaitLine("flotilla: waiting for registration, which is refused: "+refusal, wait.Deadline)
	// The joining node tries each member in turn.
	for _, n := range processesOf(c)[:3] {
		n.WaitLine(refusal, wait.Deadline)
	}
	r.load(t, c.RESP(0))
	if s := c.Status(); len(s.Nodes) != 3 {
		t.Errorf("status lists %+v, want the three nodes that were let in", s.Nodes)
	}
	c.Stop(3)
	c.Nodes = c.Nodes[:3]

	t.Log("a member")
	const memberNode = 2
	ids := []uint64{c.ID(0), c.ID(1), c.ID(2)}
	name := func(i int) string { return fmt.Sprintf("node %d", ids[i]) }
	c.Stop(memberNode)
	c.Binary = nextLevelBinary
	c.Start(memberNode)
	upgradedProcess := c.Process(memberNode)
	upgradedProcess.WaitLine("flotilla: waiting for registration, which is refused: "+mismatchMessage("the cluster", "node n3"), wait.Deadline)
	for i := range memberNode {
		c.Process(i).WaitLine(mismatchMessage(name(i), name(memberNode)), wait.Deadline)
		upgradedProcess.WaitLine(mismatchMessage(name(i), name(memberNode)), wait.Deadline)
		r.seed++
		r.load(t, c.RESP(i))
	}
	if lag := lagOf(c.Status(), ids[memberNode]); lag == 0 {
		t.Error("the incompatible node has no lag, want it to be cut off from replication")
	}
	upgradedProcess.Terminate(wait.Deadline)
	for i := range memberNode {
		for _, p := range []*processes.Process{c.Process(i), upgradedProcess} {
			if got := strings.Count(p.Tail(1<<20), mismatchMessage(name(i), name(memberNode))); got != 1 {
				t.Errorf("%s says %d times that %s and %s are incompatible, want once", p.Name, got, name(i), name(memberNode))
			}
		}
	}

	t.Log("the member with its right build")
	c.Binary = ""
	c.Start(memberNode)
	c.WaitReady(memberNode)
	waitCaughtUp(t, c, memberNode)
	r.check(t, c.RESP(memberNode))
	checkReplicasEqual(t, c)
}
