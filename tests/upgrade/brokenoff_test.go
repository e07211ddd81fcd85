//go:build process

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
	"time"

	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// upgradeStatus is the JSON of flotilla upgrade status.
type upgradeStatus struct {
	Level, Next uint32
	WaitingFor  []string `json:"waiting_for"`
}

func (c *cluster) upgradeStatus(b build) (s upgradeStatus) {
	c.t.Helper()
	if err := json.Unmarshal([]byte(b.must(c.t, "upgrade", "status", "-o", "json", "--server", c.servers())), &s); err != nil {
		c.t.Fatal(err)
	}
	return s
}

// refusesToFinish requires that upgrade finish names what is in the way, and changes nothing.
func (c *cluster) refusesToFinish(b build, level uint32, names string) {
	c.t.Helper()
	_, stderr, code := b.run(c.t, "upgrade", "finish", "--timeout", "5s", "--server", c.servers())
	if code == 0 || !strings.Contains(stderr, names) {
		c.t.Errorf("upgrade finish: exit %d, want a refusal that names %s: %s", code, names, stderr)
	}
	s := c.upgradeStatus(b)
	if s.Level != level || !strings.Contains(strings.Join(s.WaitingFor, "; "), names) {
		c.t.Errorf("upgrade status: %+v, want level %d and that it waits for %s", s, level, names)
	}
	c.t.Logf("%s", strings.TrimSpace(stderr))
}

// TestBrokenOff stops an upgrade half-way: one node still runs the release, one is away during the whole
// upgrade, one is dead for good, and the command that finishes the upgrade and the node that leads it are
// killed. Each time the cluster serves and says what it waits for, and the upgrade can be completed. A
// node that is started with the release afterwards names the release to start instead.
func TestBrokenOff(t *testing.T) {
	t.Parallel()
	for _, r := range releases.All {
		if r.Level == protocol.Highest {
			continue // there is nothing to finish
		}
		t.Run(r.Version, func(t *testing.T) { brokenOff(t, released(t, r), present(t)) })
	}
}

func brokenOff(t *testing.T, old, now build) {
	c := newCluster(t, []build{old, old, old, old, old}, "--shards", "16", "--groups", "3")
	d := newContent(c, 16)
	d.write()
	c.restart(0, now)
	c.waitHealthy(now)

	t.Log("a node is dead for good")
	c.nodes[4].Kill()
	c.refusesToFinish(now, old.level, "n5")
	c.remove(now, "n5", c.nodes[0].grpc())
	c.nodes = c.nodes[:4]
	c.waitHealthy(now)

	t.Log("a node is away while the others are upgraded")
	c.nodes[3].Terminate(30 * time.Second)
	c.restart(1, now)
	c.refusesToFinish(now, old.level, "n3")
	c.restart(2, now)
	c.refusesToFinish(now, old.level, "n4")
	d.check()
	c.start(3, now)
	c.waitReady(3)
	c.waitHealthy(now)

	t.Log("the command and nodes are killed")
	finish := processes.Begin(t, now.path, "upgrade", "finish", "--server", c.servers())
	first := c.firstPrepared(old.level)
	c.nodes[first].Kill()
	finish.Kill()
	t.Logf("%s was killed when its files were prepared; now %+v", c.nodes[first].name, c.upgradeStatus(now))
	c.start(first, now)
	c.waitReady(first)
	processes.Eventually(t, 60*time.Second, func() error { // without another command
		if s := c.upgradeStatus(now); s.Level <= old.level || len(s.WaitingFor) > 0 {
			return fmt.Errorf("the upgrade does not complete itself: %+v", s)
		}
		return nil
	})
	d.check()
	t.Logf("%s", strings.TrimSpace(now.must(t, "upgrade", "finish", "--server", c.servers())))
	if s := c.upgradeStatus(now); s.Level <= old.level || s.Level != s.Next || len(s.WaitingFor) > 0 {
		t.Errorf("after upgrade finish: %+v", s)
	}
	c.refuses(old, 0)
	c.refusesNewNode(old)
	c.restart(0, now)
	c.waitHealthy(now)
	d.check()
	t.Logf("%d keys", c.sameReplicas())
}

// firstPrepared waits until a node has prepared its files for a higher feature level than level, and returns it.
func (c *cluster) firstPrepared(level uint32) int {
	c.t.Helper()
	first := -1
	for deadline := time.Now().Add(30 * time.Second); first < 0; {
		if time.Now().After(deadline) {
			c.t.Fatal("no node prepares its files")
		}
		first = slices.IndexFunc(c.nodes, func(m *member) bool {
			text, err := os.ReadFile(filepath.Join(m.dir, "log", "FORMAT"))
			return err == nil && !strings.HasPrefix(string(text), fmt.Sprintf("flotilla logstore %d", level))
		})
	}
	return first
}

// restart stops a node and starts it with a build.
func (c *cluster) restart(i int, b build) {
	c.t.Helper()
	c.nodes[i].Terminate(30 * time.Second)
	c.start(i, b)
	c.waitReady(i)
}

// wrongWords must not be in what a node says about data that only needs a newer build.
var wrongWords = regexp.MustCompile(`(?i)damage|corrupt|malformed|delete|panic|something else`)

// refuses starts a node with a release that cannot open its data any more.
func (c *cluster) refuses(b build, i int) {
	c.t.Helper()
	m := c.nodes[i]
	m.Terminate(30 * time.Second)
	c.start(i, b)
	code := m.WaitExit(30 * time.Second)
	said := m.Tail(20)
	if code == 0 || !strings.Contains(said, "newer") || wrongWords.MatchString(said) {
		c.t.Errorf("%s after the upgrade is finished: exit %d; want that its data needs a newer version:\n%s", m.Name, code, said)
	}
	c.t.Logf("%s", said)
	c.start(i, present(c.t))
	c.waitReady(i)
}

// refusesNewNode starts a new node of a release that the cluster no longer works with.
func (c *cluster) refusesNewNode(b build) {
	c.t.Helper()
	name := "late"
	late := processes.Launch(c.t, b.path, name, "start", "--name", name, "--data-dir", filepath.Join(c.t.TempDir(), name),
		"--listen", fmt.Sprintf("127.0.0.1:%d", processes.FreePorts(c.t, 1)[0]), "--join", c.nodes[0].at(1))
	late.WaitLine("upgrade node "+name+" first", 30*time.Second)
	late.Kill()
}
