//go:build process

package process

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// levelsOf is the JSON of flotilla upgrade status, as far as the test looks at it.
type levelsOf struct {
	Level      uint32   `json:"level"`
	Next       uint32   `json:"next"`
	WaitingFor []string `json:"waiting_for"`
}

// upgraded asks node i for the levels.
func (c *cluster) upgraded(i int) (s levelsOf) {
	c.t.Helper()
	stdout, stderr, code := flotilla(c.t, "upgrade", "status", "-o", "json", "--server", c.grpc(i))
	if err := json.Unmarshal([]byte(stdout), &s); code != 0 || err != nil {
		c.t.Fatalf("upgrade status: exit %d: %v: %s%s", code, err, stdout, stderr)
	}
	return s
}

// finish runs flotilla upgrade finish at node i.
func (c *cluster) finish(i int) (text string, code int) {
	stdout, stderr, code := flotilla(c.t, "upgrade", "finish", "--server", c.grpc(i))
	return stdout + stderr, code
}

// replace restarts node i with another build.
func (c *cluster) replace(i int, bin string) {
	c.nodes[i].Terminate(30 * time.Second)
	c.bin = bin
	c.start(i)
	c.waitReady(i)
}

// TestFinishUpgrade upgrades four nodes, of which one never comes back and one is away for a while. The leader dies while an
// operator finishes the upgrade.
func TestFinishUpgrade(t *testing.T) {
	t.Parallel()
	const away, lost = 2, 3
	first, present := buildTagged(t, "protocolfirst"), product(t)
	c := newCluster(t, 4)
	c.bin = first
	c.bringUp("--groups", "3")
	r := rows{count: 500, seed: 1}
	r.load(t, c.resp(0))
	if text, code := c.finish(0); code != 0 || !strings.Contains(text, "nothing to finish") {
		t.Errorf("finish before the upgrade: exit %d: %s", code, text)
	}

	c.replace(0, present)
	c.replace(1, present)
	if text, code := c.finish(0); code != 1 || !strings.Contains(text, "(n3): it runs version") || !strings.Contains(text, "nothing has changed") {
		t.Errorf("finish with old nodes: exit %d: %s", code, text)
	}
	c.nodes[lost].Kill()
	c.waitDown(lost)
	if text, code := c.finish(1); code != 1 || !strings.Contains(text, "flotilla node remove n4") {
		t.Errorf("finish with a lost node: exit %d: %s", code, text)
	}
	if _, stderr, code := flotilla(t, "node", "remove", "n4", "--wait", "--server", c.grpc(0)); code != 0 {
		t.Fatalf("removing the lost node: %s", stderr)
	}
	c.nodes[away].Terminate(30 * time.Second)
	c.waitDown(away)
	if text, code := c.finish(1); code != 1 || strings.Contains(text, "n4") || !strings.Contains(text, "(n3): it has been down for") {
		t.Errorf("finish with a node that is away: exit %d: %s", code, text)
	}
	for i := range 2 {
		if format := c.format(i); strings.Contains(format, "0.3.0") {
			t.Errorf("node %d is prepared although nothing should have changed: %s", i+1, format)
		}
	}

	c.bin = present
	c.start(away)
	c.waitReady(away)
	processes.Eventually(t, 10*time.Second, func() error {
		if s := c.upgraded(away); s.Level != 1 || s.Next != protocol.Highest || len(s.WaitingFor) != 0 {
			return fmt.Errorf("before finish: %+v", s)
		}
		return nil
	})
	finishing := processes.Begin(t, present, "upgrade", "finish", "--server", c.servers())
	leader := c.leaderOfConfigGroup()
	c.nodes[leader].Kill()
	c.start(leader)
	finishing.Wait(time.Minute) // may fail: it has lost its server
	c.waitReady(leader)
	if text, code := c.finish(1); code != 0 || !strings.Contains(text, fmt.Sprint("feature level ", protocol.Highest)) {
		t.Fatalf("finish after the leader has died: exit %d: %s", code, text)
	}
	for i := range lost {
		if s := c.upgraded(i); s.Level != protocol.Highest || len(s.WaitingFor) != 0 {
			t.Errorf("afterwards node %d says %+v", i+1, s)
		}
		if format := c.format(i); !strings.HasPrefix(format, "flotilla logstore 3\n") {
			t.Errorf("the files of node %d are of format %q", i+1, format)
		}
		r.check(t, c.resp(i))
	}

	c.nodes[away].Terminate(30 * time.Second)
	c.bin = first
	c.start(away)
	if code := c.nodes[away].WaitExit(30 * time.Second); code != 1 || !strings.Contains(c.nodes[away].Tail(1<<10), "0.3.0") {
		t.Errorf("an old build opens the files: exit %d: %s", code, c.nodes[away].Tail(1<<10))
	}
	c.bin = present
	c.start(away)
	c.waitReady(away)
	r.check(t, c.resp(away))
}

// waitDown waits until the cluster counts nodes as down.
func (c *cluster) waitDown(nodes ...int) {
	c.t.Helper()
	processes.Eventually(c.t, 30*time.Second, func() error {
		m := strings.Join(c.upgraded(0).WaitingFor, "\n")
		for _, i := range nodes {
			if want := fmt.Sprintf("(n%d): it has been down for", i+1); !strings.Contains(m, want) {
				return fmt.Errorf("node %d does not count as down: %s", i+1, m)
			}
		}
		return nil
	})
}

// leaderOfConfigGroup returns the node that leads group 1.
func (c *cluster) leaderOfConfigGroup() (leader int) {
	c.t.Helper()
	processes.Eventually(c.t, 30*time.Second, func() error {
		s := statusAt(c.t, c.grpc(0))
		for i := range c.nodes {
			for _, n := range s.Nodes {
				if n.ID == s.Groups[0].LeaderNode && n.Addr == c.grpc(i) {
					leader = i
					return nil
				}
			}
		}
		return errors.New("group 1 has no leader")
	})
	return leader
}

// format is what the log of node i says about its format.
func (c *cluster) format(i int) string {
	c.t.Helper()
	text, err := os.ReadFile(filepath.Join(c.dataDir(i), "log", "FORMAT"))
	if err != nil {
		c.t.Fatal(err)
	}
	return string(text)
}
