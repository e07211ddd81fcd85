//go:build process && long

package process

import (
	"fmt"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestScale scales from three numbered nodes to four and back, as the Helm chart's job and hook do. The fourth node
// then returns with its old data directory.
func TestScale(t *testing.T) {
	t.Parallel()
	c := processes.New(t, 4)
	for i, n := range c.Nodes {
		n.Name = fmt.Sprint("f-", i)
	}
	c.Adjust = func(_ int, line []string) []string { return append(line, "--rejoin", "--stop-delay", "100ms") }
	firstThree := strings.Join([]string{c.GRPC(0), c.GRPC(1), c.GRPC(2)}, ",")
	wantOutput := func(want string, args ...string) {
		t.Helper()
		stdout, stderr, code := c.Run(append(args, "--server", firstThree)...)
		if wantRefusal := strings.HasPrefix(want, "flotilla: "); !strings.Contains(stdout+stderr, want) || wantRefusal != (code == 1) {
			t.Fatalf("%v: exit %d: %s%s, want %q", args, code, stdout, stderr, want)
		}
	}
	c.Start(0)
	c.Start(1)
	initCommand := c.StartCommand("init", "--wait", "--shards", "16", "--server", firstThree)
	c.Process(1).WaitLine("flotilla: waiting for", wait.Deadline)
	if _, stderr, _ := c.Run("status", "--check", "--wait", "1m", "--server", c.GRPC(0)); !strings.Contains(stderr, "no cluster yet") {
		t.Errorf("init --wait has not waited for the third node: %s", stderr)
	}
	c.Start(2)
	stdout, stderr, code := initCommand.Wait(wait.Deadline)
	if code != 0 {
		t.Fatal(stderr)
	}
	wantOutput(strings.TrimSpace(stdout), "init", "--wait") // a second init reports the same cluster

	c.Start(3)
	c.WaitReady(3)
	wantOutput("flotilla: cannot keep only 2 nodes", "node", "scale", "f", "2")
	wantOutput("node f-3 has no replicas and may stop", "node", "scale", "f", "3")
	wantOutput("node f-3 is kept", "node", "scale", "f", "4")
	wantOutput("node f-3 has no replicas and may stop", "node", "scale", "f", "3")
	c.Stop(3)
	wantOutput("node f-3 is removed", "node", "scale", "f", "3", "--finish")
	wantOutput("", "node", "scale", "f", "3", "--finish")

	c.Start(3)
	c.Process(3).WaitLine("joining as a new node", wait.Deadline)
	wantOutput("", "status", "--check", "--wait", "1m")
	wait.NoError(t, func() error {
		for _, n := range c.Map().Nodes {
			if n.Name == "f-3" && n.Id > 4 {
				return nil
			}
		}
		return fmt.Errorf("f-3 has not joined as a new node")
	})
}
