//go:build process && long

package upgrade

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// upgradeStatus is the JSON output of flotilla upgrade status.
type upgradeStatus struct {
	Level, Next uint32
	WaitingFor  []string `json:"waiting_for"`
}

func (c *mixedCluster) upgradeStatus() (s upgradeStatus) {
	c.t.Helper()
	if err := json.Unmarshal([]byte(c.MustRun("upgrade", "status", "-o", "json")), &s); err != nil {
		c.t.Fatal(err)
	}
	return s
}

// checkFinishRefused checks that upgrade finish fails with a message that names the blocking node, and changes nothing.
func (c *mixedCluster) checkFinishRefused(level uint32, blockingNode string) {
	c.t.Helper()
	_, stderr, code := c.Run("upgrade", "finish", "--timeout", "5s")
	if code == 0 || !strings.Contains(stderr, blockingNode) {
		c.t.Errorf("upgrade finish: exit %d, want a refusal that names %s: %s", code, blockingNode, stderr)
	}
	s := c.upgradeStatus()
	if s.Level != level || !strings.Contains(strings.Join(s.WaitingFor, "; "), blockingNode) {
		c.t.Errorf("upgrade status: %+v, want level %d and that it waits for %s", s, level, blockingNode)
	}
	c.t.Logf("%s", strings.TrimSpace(stderr))
}

// TestBrokenOff interrupts an upgrade in several ways. One node still runs the old release, one is down for the whole
// upgrade, and one is lost for good. Later, the test kills the command "upgrade finish", and the first node that has
// prepared its files for the new level. In each case the cluster must serve and say what it is waiting for, and the
// upgrade must be able to complete.
//
// If a node is then started with the old release, it must say that it needs a newer one. The nodes have the
// indexes 0 to 4, and the names n1 to n5.
func TestBrokenOff(t *testing.T) {
	t.Parallel()
	old, current := releasedBuild(t, releases.Latest()), currentBuild(t)
	c := newCluster(t, []build{old, old, old, old, old}, cluster.Shape{Shards: 16, Groups: 3})
	data := newTestData(c, 16 /* shards */)
	data.write()
	c.restart(0, current)
	c.waitHealthy()

	t.Log("a node is dead for good")
	c.Kill(4)
	c.checkFinishRefused(old.level, "n5")
	c.waitSuccess("node", "remove", "n5", "--server", c.GRPC(0)) // succeeds once the node is marked down
	c.Nodes = c.Nodes[:4]
	c.waitHealthy()

	t.Log("a node is away while the others are upgraded")
	c.Stop(3)
	c.restart(1, current)
	c.checkFinishRefused(old.level, "n3")
	c.restart(2, current)
	c.checkFinishRefused(old.level, "n4")
	data.check()
	c.start(3, current)
	c.WaitReady(3)
	c.waitHealthy()

	c.finishWithKills(old, data)
	c.wantStartRefused(old, 0)
	c.checkNewNodeRefused(old)
	c.restart(0, current)
	c.waitHealthy()
	data.check()
	c.checkReplicasEqual()
	c.finishAndVerify()
}

// finishWithKills kills the command that finishes the upgrade, and the first node that prepares its files for the new
// feature level.
func (c *mixedCluster) finishWithKills(old build, data *testData) {
	t, current := c.t, currentBuild(c.t)
	finishCommand := processes.StartCommand(t, current.path, "upgrade", "finish", "--server", strings.Join(c.Servers(), ","))
	preparedNode := c.waitFirstPrepared(old.level)
	c.Kill(preparedNode)
	finishCommand.Kill()
	t.Logf("%s was killed when its files were prepared; now %+v", c.Nodes[preparedNode].Name, c.upgradeStatus())
	c.start(preparedNode, current)
	c.WaitReady(preparedNode)
	// The upgrade must complete without another command.
	wait.NoError(t, func() error {
		if s := c.upgradeStatus(); s.Level <= old.level || len(s.WaitingFor) > 0 {
			return fmt.Errorf("the upgrade does not complete itself: %+v", s)
		}
		return nil
	})
	data.check()
	t.Logf("%s", strings.TrimSpace(c.MustRun("upgrade", "finish")))
	if s := c.upgradeStatus(); s.Level <= old.level || s.Level != s.Next || len(s.WaitingFor) > 0 {
		t.Errorf("after upgrade finish the status is %+v, want a higher level and no node to wait for", s)
	}
}

// waitFirstPrepared waits until a node has prepared its files for a feature level above the given one, and returns that node.
func (c *mixedCluster) waitFirstPrepared(level uint32) int {
	c.t.Helper()
	first := -1
	wait.For(c.t, "a node prepares its files", func() bool {
		first = slices.IndexFunc(c.RunningNodes(), func(i int) bool { return c.filesLevel(i) > level })
		return first >= 0
	})
	return first
}

// wrongWords matches words that a node must not use for data that merely needs a newer build.
var wrongWords = regexp.MustCompile(`(?i)damage|corrupt|malformed|delete|panic|something else`)

// wantStartRefused restarts a node with a release that can no longer open its data, and checks the error.
func (c *mixedCluster) wantStartRefused(b build, i int) {
	c.t.Helper()
	c.Stop(i)
	c.start(i, b)
	code := c.Process(i).WaitExit(wait.Deadline)
	output := c.Process(i).Tail(20)
	if code == 0 || !strings.Contains(output, "newer") || wrongWords.MatchString(output) {
		c.t.Errorf("%s after the upgrade is finished: exit %d; want a message that its data needs a newer version:\n%s", b.name, code, output)
	}
	c.t.Logf("%s", output)
	c.start(i, currentBuild(c.t))
	c.WaitReady(i)
}

// checkNewNodeRefused checks that the cluster refuses a new node that runs an outdated release.
func (c *mixedCluster) checkNewNodeRefused(b build) {
	c.t.Helper()
	i := c.addNode()
	c.Nodes[i].Name, c.Nodes[i].DataDir = "late", filepath.Join(c.t.TempDir(), "late")
	c.start(i, b)
	c.Process(i).WaitLine("upgrade node late first", wait.Deadline)
	c.Kill(i)
	c.Nodes = c.Nodes[:i]
}
