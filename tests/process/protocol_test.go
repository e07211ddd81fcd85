//go:build process && long

package process

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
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
	c := processes.Found(t, 3, cluster.Shape{})
	r := rows{count: 1_000, seed: 1}
	mismatch := func(older, newer string) string {
		return fmt.Sprintf("%s supports feature levels up to %d, but %s requires level %d: upgrade %[1]s first",
			older, protocol.Highest, newer, protocol.Highest+1)
	}

	t.Log("a new node")
	refusal := mismatch("the cluster", "node n4")
	c.Binary = nextLevelBinary
	c.Start(c.Add())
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
	const member = 2
	ids := []uint64{c.ID(0), c.ID(1), c.ID(2)}
	name := func(i int) string { return fmt.Sprintf("node %d", ids[i]) }
	c.Stop(member)
	c.Binary = nextLevelBinary
	c.Start(member)
	upgraded := c.Process(member)
	upgraded.WaitLine("flotilla: waiting for registration, which is refused: "+mismatch("the cluster", "node n3"), wait.Deadline)
	for i := range member {
		c.Process(i).WaitLine(mismatch(name(i), name(member)), wait.Deadline)
		upgraded.WaitLine(mismatch(name(i), name(member)), wait.Deadline)
		r.seed++
		r.load(t, c.RESP(i))
	}
	if lag := lagOf(c.Status(), ids[member]); lag == 0 {
		t.Error("the incompatible node has no lag, want it to be cut off from replication")
	}
	upgraded.Terminate(wait.Deadline)
	for i := range member {
		for _, p := range []*processes.Process{c.Process(i), upgraded} {
			if got := strings.Count(p.Tail(1<<20), mismatch(name(i), name(member))); got != 1 {
				t.Errorf("%s says %d times that %s and %s do not understand each other", p.Name, got, name(i), name(member))
			}
		}
	}

	t.Log("the member with its right build")
	c.Binary = ""
	c.Start(member)
	c.WaitReady(member)
	waitCaughtUp(t, c, member)
	r.check(t, c.RESP(member))
	checkReplicasEqual(t, c)
}
