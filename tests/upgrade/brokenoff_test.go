//go:build process && long

package upgrade

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// upgradeStatus is the JSON of flotilla upgrade status.
type upgradeStatus struct {
	Level, Next uint32
	WaitingFor  []string `json:"waiting_for"`
}

func (c *mixedCluster) upgradeStatus() (s upgradeStatus) {
	c.t.Helper()
	if err := json.Unmarshal([]byte(c.Must("upgrade", "status", "-o", "json")), &s); err != nil {
		c.t.Fatal(err)
	}
	return s
}

// refusesToFinish requires that upgrade finish names what is in the way, and changes nothing.
// After a release of the present feature level there is nothing to finish, and so nothing in the way.
func (c *mixedCluster) refusesToFinish(level uint32, names string) {
	c.t.Helper()
	if level == protocol.Highest {
		c.Must("upgrade", "finish")
		return
	}
	_, stderr, code := c.Run("upgrade", "finish", "--timeout", "5s")
	if code == 0 || !strings.Contains(stderr, names) {
		c.t.Errorf("upgrade finish: exit %d, want a refusal that names %s: %s", code, names, stderr)
	}
	s := c.upgradeStatus()
	if s.Level != level || !strings.Contains(strings.Join(s.WaitingFor, "; "), names) {
		c.t.Errorf("upgrade status: %+v, want level %d and that it waits for %s", s, level, names)
	}
	c.t.Logf("%s", strings.TrimSpace(stderr))
}

// TestBrokenOff stops an upgrade half-way: one node still runs the release, one is away during the whole
// upgrade, one is dead for good, and the command that finishes the upgrade and the node that leads it are
// killed. Each time the cluster serves and says what it waits for, and the upgrade can be completed. A
// node that is started with the release afterwards names the release to start instead, unless the
// release has the present feature level: then it runs.
func TestBrokenOff(t *testing.T) {
	t.Parallel()
	forEachRelease(t, func(t *testing.T, r releases.Release) { brokenOff(t, released(t, r), present(t)) })
}

func brokenOff(t *testing.T, old, now build) {
	c := newCluster(t, []build{old, old, old, old, old}, cluster.Shape{Shards: 16, Groups: 3})
	d := newContent(c, 16)
	d.write()
	c.restart(0, now)
	c.waitHealthy()

	t.Log("a node is dead for good")
	c.Kill(4)
	c.refusesToFinish(old.level, "n5")
	c.waitSuccess("node", "remove", "n5", "--server", c.GRPC(0)) // as soon as it counts as down
	c.Nodes = c.Nodes[:4]
	c.waitHealthy()

	t.Log("a node is away while the others are upgraded")
	c.Stop(3)
	c.restart(1, now)
	c.refusesToFinish(old.level, "n3")
	c.restart(2, now)
	c.refusesToFinish(old.level, "n4")
	d.check()
	c.start(3, now)
	c.WaitReady(3)
	c.waitHealthy()

	if old.level < now.level {
		c.finishWithKills(old, d)
		c.refuses(old, 0)
		c.refusesNewNode(old)
	} else {
		c.Must("upgrade", "finish")
		c.restart(0, old)
		c.waitHealthy()
	}
	c.restart(0, now)
	c.waitHealthy()
	d.check()
	c.sameReplicas()
	c.verify()
}

// finishWithKills kills the command that finishes the upgrade, and the first node that obeys it.
func (c *mixedCluster) finishWithKills(old build, d *content) {
	t, now := c.t, present(c.t)
	finish := processes.Begin(t, now.path, "upgrade", "finish", "--server", strings.Join(c.Servers(), ","))
	first := c.firstPrepared(old.level)
	c.Kill(first)
	finish.Kill()
	t.Logf("%s was killed when its files were prepared; now %+v", c.Nodes[first].Name, c.upgradeStatus())
	c.start(first, now)
	c.WaitReady(first)
	wait.NoError(t, func() error { // without another command
		if s := c.upgradeStatus(); s.Level <= old.level || len(s.WaitingFor) > 0 {
			return fmt.Errorf("the upgrade does not complete itself: %+v", s)
		}
		return nil
	})
	d.check()
	t.Logf("%s", strings.TrimSpace(c.Must("upgrade", "finish")))
	if s := c.upgradeStatus(); s.Level <= old.level || s.Level != s.Next || len(s.WaitingFor) > 0 {
		t.Errorf("after upgrade finish: %+v", s)
	}
}

// firstPrepared waits until a node has prepared its files for a higher feature level than level, and returns it.
func (c *mixedCluster) firstPrepared(level uint32) int {
	c.t.Helper()
	first := -1
	wait.For(c.t, "a node prepares its files", func() bool {
		first = slices.IndexFunc(c.Nodes, func(n *cluster.Node) bool {
			text, err := os.ReadFile(filepath.Join(n.DataDir, "log", "FORMAT"))
			return err == nil && !strings.HasPrefix(string(text), fmt.Sprintf("flotilla logstore %d", level))
		})
		return first >= 0
	})
	return first
}

// wrongWords must not be in what a node says about data that only needs a newer build.
var wrongWords = regexp.MustCompile(`(?i)damage|corrupt|malformed|delete|panic|something else`)

// refuses starts a node with a release that cannot open its data any more.
func (c *mixedCluster) refuses(b build, i int) {
	c.t.Helper()
	c.Stop(i)
	c.start(i, b)
	code := c.Process(i).WaitExit(wait.Deadline)
	said := c.Process(i).Tail(20)
	if code == 0 || !strings.Contains(said, "newer") || wrongWords.MatchString(said) {
		c.t.Errorf("%s after the upgrade is finished: exit %d; want that its data needs a newer version:\n%s", b.name, code, said)
	}
	c.t.Logf("%s", said)
	c.start(i, present(c.t))
	c.WaitReady(i)
}

// refusesNewNode starts a new node of a release that the cluster no longer works with.
func (c *mixedCluster) refusesNewNode(b build) {
	c.t.Helper()
	i := c.Add()
	c.Nodes[i].Name, c.Nodes[i].DataDir = "late", filepath.Join(c.t.TempDir(), "late")
	c.start(i, b)
	c.Process(i).WaitLine("upgrade node late first", wait.Deadline)
	c.Kill(i)
	c.Nodes = c.Nodes[:i]
}
