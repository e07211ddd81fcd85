//go:build process && long

package process

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// buildTagged builds flotilla with a build tag that deliberately changes its behaviour.
func buildTagged(t *testing.T, tag string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "flotilla-"+tag)
	out, err := exec.Command("go", "build", "-tags", tag, "-o", path, "../../cmd/flotilla").CombinedOutput()
	if err != nil {
		t.Fatalf("go build -tags %s: %v\n%s", tag, err, out)
	}
	return path
}

// TestWrongReadsAreFound proves that other tests can detect stale reads. It builds a binary whose replicas skip the
// ReadIndex round. Then flotilla check must exit with 1 and show a key's history, even with only the Redis ports or
// only follower reads. And a paused leader must return an overwritten value.
func TestWrongReadsAreFound(t *testing.T) {
	c := processes.New(t, 3)
	c.Binary = buildTagged(t, "wrongreads")
	c.Bootstrap(len(c.Nodes), cluster.Shape{})
	for name, flags := range map[string][]string{"check": nil, "check at Redis ports": {"--follower=false"}, "check at followers": {"--no-redis"}} {
		t.Run(name, func(t *testing.T) {
			stdout, stderr, code := c.StartCommand(append([]string{"check", "--duration", "3s"}, flags...)...).Wait(wait.Deadline)
			if code != 1 || !strings.Contains(stdout, "no order of its operations explains the last answer") || !strings.Contains(stderr, "not linearizable") {
				t.Errorf("flotilla check of wrong reads: exit %d; want 1 and the operations of a key\n%s%s", code, stdout, stderr)
			}
		})
	}
	t.Run("paused leader", func(t *testing.T) {
		const triesMax = 20 // one try is almost always enough
		for attempt := range triesMax {
			if got := readAtPausedLeader(t, c, fmt.Sprintf("paused-%d", attempt)); got == "old" {
				t.Logf("a stale read at try %d", attempt+1)
				return
			}
		}
		t.Errorf("no stale read in %d tries, so TestPausedLeader could not detect this bug", triesMax)
	})
}
