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

// buildTagged builds the product with a tag that makes it another on purpose.
func buildTagged(t *testing.T, tag string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "flotilla-"+tag)
	out, err := exec.Command("go", "build", "-tags", tag, "-o", path, "../../cmd/flotilla").CombinedOutput()
	if err != nil {
		t.Fatalf("go build -tags %s: %v\n%s", tag, err, out)
	}
	return path
}

// TestWrongReadsAreFound proves that the tests would notice: with a binary whose
// replicas answer reads without the ReadIndex round, flotilla check exits with
// 1 and shows a key, and a paused leader answers with what was overwritten.
func TestWrongReadsAreFound(t *testing.T) {
	c := processes.New(t, 3)
	c.Binary = buildTagged(t, "wrongreads")
	c.Found(len(c.Nodes), cluster.Shape{})
	t.Run("check", func(t *testing.T) {
		stdout, stderr, code := c.Begin("check", "--follower", "--duration", "3s").Wait(wait.Deadline)
		if code != 1 || !strings.Contains(stdout, "no order of its operations explains the last answer") || !strings.Contains(stderr, "not linearizable") {
			t.Errorf("flotilla check of wrong reads: exit %d; want 1 and the operations of a key\n%s%s", code, stdout, stderr)
		}
	})
	t.Run("paused leader", func(t *testing.T) {
		const triesMax = 20 // one is enough nearly always
		for try := range triesMax {
			if got := readAtPausedLeader(t, c, fmt.Sprintf("paused-%d", try)); got == "old" {
				t.Logf("a stale read at try %d", try+1)
				return
			}
		}
		t.Errorf("no paused leader of %d answered with what was overwritten meanwhile: TestPausedLeader tests nothing", triesMax)
	})
}
