//go:build process && long

package process

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// upgradeStatus holds the fields of flotilla upgrade status -o json that the test reads.
type upgradeStatus struct {
	Level      uint32   `json:"level"`
	Next       uint32   `json:"next"`
	WaitingFor []string `json:"waiting_for"`
}

// upgradingCluster is a cluster in the middle of an upgrade.
type upgradingCluster struct {
	*processes.Cluster
	t *testing.T
}

// statusAt returns the feature levels as node i reports them.
func (c upgradingCluster) statusAt(i int) (s upgradeStatus) {
	c.t.Helper()
	readJSON(c.t, c.Cluster, &s, "upgrade", "status", "-o", "json", "--server", c.GRPC(i))
	return s
}

// finish runs flotilla upgrade finish at node i.
func (c upgradingCluster) finish(i int) (text string, code int) {
	stdout, stderr, code := c.Run("upgrade", "finish", "--server", c.GRPC(i))
	return stdout + stderr, code
}

// restartWith restarts node i with another build.
func (c upgradingCluster) restartWith(i int, bin string) {
	c.Stop(i)
	c.Binary = bin
	c.Start(i)
	c.WaitReady(i)
}

// TestFinishUpgrade upgrades four nodes. One of them never comes back, and another is down for a while. The leader
// dies while an operator finishes the upgrade.
func TestFinishUpgrade(t *testing.T) {
	t.Parallel()
	const awayNode, lostNode = 2, 3
	oldBinary, currentBinary := buildTagged(t, "protocolfirst"), processes.ProductBinary(t)
	c := upgradingCluster{processes.New(t, 4), t}
	c.Binary = oldBinary
	c.Bootstrap(len(c.Nodes), cluster.Shape{Groups: 3})
	r := rows{count: 500, seed: 1}
	r.load(t, c.RESP(0))
	if text, code := c.finish(0); code != 0 || !strings.Contains(text, "nothing to finish") {
		t.Errorf("finish before the upgrade: exit %d: %s", code, text)
	}

	c.restartWith(0, currentBinary)
	c.restartWith(1, currentBinary)
	if text, code := c.finish(0); code != 1 || !strings.Contains(text, "(n3): it runs version") || !strings.Contains(text, "nothing has changed") {
		t.Errorf("finish with old nodes: exit %d: %s", code, text)
	}
	c.Kill(lostNode)
	c.waitDown(lostNode)
	if text, code := c.finish(1); code != 1 || !strings.Contains(text, "flotilla node remove n4") {
		t.Errorf("finish with a lost node: exit %d: %s", code, text)
	}
	c.MustRun("node", "remove", "n4", "--wait", "--server", c.GRPC(0))
	c.Stop(awayNode)
	c.waitDown(awayNode)
	if text, code := c.finish(1); code != 1 || strings.Contains(text, "n4") || !strings.Contains(text, "(n3): it has been down for") {
		t.Errorf("finish with a node that is away: exit %d: %s", code, text)
	}
	for i := range 2 {
		if format := c.readFormatFile(i); strings.Contains(format, protocol.Release(protocol.Highest)) {
			t.Errorf("the FORMAT file of node %d names the new release, although upgrade finish was refused: %s", i+1, format)
		}
	}

	c.Binary = currentBinary
	c.Start(awayNode)
	c.WaitReady(awayNode)
	wait.NoError(t, func() error {
		if s := c.statusAt(awayNode); s.Level != protocol.Serving || s.Next != protocol.Highest || len(s.WaitingFor) != 0 {
			return fmt.Errorf("before finish the status is %+v, want the old level and no node to wait for", s)
		}
		return nil
	})
	finishCommand := c.StartCommand("upgrade", "finish")
	leader := c.Leader(uint64(raft.ConfigGroup))
	c.Kill(leader)
	c.Start(leader)
	finishCommand.Wait(wait.Deadline) // may fail, because its server was killed
	c.WaitReady(leader)
	if text, code := c.finish(1); code != 0 || !strings.Contains(text, fmt.Sprint("feature level ", protocol.Highest)) {
		t.Fatalf("finish after the leader has died: exit %d: %s", code, text)
	}
	for i := range lostNode {
		if s := c.statusAt(i); s.Level != protocol.Highest || len(s.WaitingFor) != 0 {
			t.Errorf("afterwards node %d says %+v, want the highest level and no node to wait for", i+1, s)
		}
		if format := c.readFormatFile(i); !strings.HasPrefix(format, fmt.Sprintln("flotilla logstore", protocol.Highest)) {
			t.Errorf("the files of node %d are of format %q", i+1, format)
		}
		r.check(t, c.RESP(i))
	}

	c.Stop(awayNode)
	c.Binary = oldBinary
	c.Start(awayNode)
	if code := c.Process(awayNode).WaitExit(wait.Deadline); code != 1 || !strings.Contains(c.Process(awayNode).Tail(1<<10), protocol.Release(protocol.Highest)) {
		t.Errorf("an old build must refuse the upgraded files and name the release that they need; got exit %d: %s", code, c.Process(awayNode).Tail(1<<10))
	}
	c.Binary = currentBinary
	c.Start(awayNode)
	c.WaitReady(awayNode)
	r.check(t, c.RESP(awayNode))
	c.MustVerify()
}

// waitDown waits until the cluster has marked the nodes as down.
func (c upgradingCluster) waitDown(nodes ...int) {
	c.t.Helper()
	wait.NoError(c.t, func() error {
		waitingFor := strings.Join(c.statusAt(0).WaitingFor, "\n")
		for _, i := range nodes {
			if want := fmt.Sprintf("(n%d): it has been down for", i+1); !strings.Contains(waitingFor, want) {
				return fmt.Errorf("node %d does not count as down: %s", i+1, waitingFor)
			}
		}
		return nil
	})
}

// readFormatFile returns the contents of the FORMAT file of node i's log.
func (c upgradingCluster) readFormatFile(i int) string {
	c.t.Helper()
	text, err := os.ReadFile(filepath.Join(c.Nodes[i].DataDir, "log", "FORMAT"))
	if err != nil {
		c.t.Fatal(err)
	}
	return string(text)
}
