//go:build process

package process

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestTwoBuilds puts a binary beside a cluster that speaks the next protocol and
// understands no other. As a new node it is not let in; as a member that was
// upgraded too early, the others ignore it. The log says so once on each side, the
// others go on, and the member catches up when it has its right build again.
func TestTwoBuilds(t *testing.T) {
	t.Parallel()
	next := buildTagged(t, "protocolnext")
	c := startCluster(t, 3)
	r := rows{count: 1_000, seed: 1}
	differ := func(older, newer string) string {
		return fmt.Sprintf("%s supports feature levels up to %d, but %s requires level %d: upgrade %[1]s first",
			older, protocol.Highest, newer, protocol.Highest+1)
	}

	t.Log("a new node")
	refused := differ("the cluster", "node n4")
	joiner := processes.Launch(t, next, "n4", "start", "--name", "n4", "--data-dir", filepath.Join(t.TempDir(), "n4"),
		"--listen", fmt.Sprintf("127.0.0.1:%d", processes.FreePorts(t, 1)[0]), "--join", c.at(0, 1))
	joiner.WaitLine("flotilla: waiting for registration, which is refused: "+refused, 20*time.Second)
	for _, n := range c.nodes { // it asks one after the other
		n.WaitLine(refused, 20*time.Second)
	}
	r.load(t, c.resp(0))
	if s := statusAt(t, c.grpc(0)); len(s.Nodes) != 3 {
		t.Errorf("status lists %+v, want the three nodes that were let in", s.Nodes)
	}
	joiner.Terminate(30 * time.Second)

	t.Log("a member")
	const member = 2
	ids := statusAt(t, c.grpc(0))
	name := func(i int) string { return fmt.Sprintf("node %d", nodeID(t, c, ids, i)) }
	c.nodes[member].Terminate(30 * time.Second)
	ordinary := c.bin
	c.bin = next
	c.start(member)
	upgraded := c.nodes[member]
	upgraded.WaitLine("flotilla: waiting for registration, which is refused: "+differ("the cluster", "node n3"), 20*time.Second)
	for i := range member {
		c.nodes[i].WaitLine(differ(name(i), name(member)), 20*time.Second)
		upgraded.WaitLine(differ(name(i), name(member)), 20*time.Second)
		r.seed++
		r.load(t, c.resp(i))
	}
	if lag := lagOf(statusAt(t, c.grpc(0)), nodeID(t, c, ids, member)); lag == 0 {
		t.Error("a node that does not understand the others has what they wrote")
	}
	upgraded.Terminate(30 * time.Second)
	for i := range member {
		for _, p := range []*processes.Process{c.nodes[i], upgraded} {
			if got := strings.Count(p.Tail(1<<20), differ(name(i), name(member))); got != 1 {
				t.Errorf("%s says %d times that %s and %s do not understand each other", p.Name, got, name(i), name(member))
			}
		}
	}

	t.Log("the member with its right build")
	c.bin = ordinary
	c.start(member)
	c.waitReady(member)
	caughtUp(t, c, member)
	r.check(t, c.resp(member))
	sameReplicas(t, c)
}
