//go:build process && long

package process

import (
	"fmt"
	"strings"
	"syscall"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestCommandsSayWhatIsWrong checks that a command that gets no response or no quorum names the process at fault. It
// also checks that scripts can test the cluster's health with status --check.
func TestCommandsSayWhatIsWrong(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	c.MustRun("status", "--check", "--wait", "1m")
	wantFailure(t, []string{"status", "--server", c.Gossip(0)}, "gossip port", c.GRPC(0))
	guess := c.GRPC(0)
	if strings.HasSuffix(c.RESP(0), "4") { // Among the default ports, that is the last digit of a finder port.
		guess = strings.TrimSuffix(c.RESP(0), "4") + "0"
	}
	wantFailure(t, []string{"get", "k", "--server", c.RESP(0)}, "Redis clients", guess)
	wantFailure(t, []string{"put", "k", "v", "--server", c.HTTP(0)}, "HTTP port", c.GRPC(0))

	c.Process(1).Signal(syscall.SIGSTOP)
	defer c.Process(1).Signal(syscall.SIGCONT)
	wantFailure(t, []string{"status", "--server", c.GRPC(1)}, "does not answer")
	if err := commandCheck(c, "put", "k", "v", "--server", c.GRPC(1)+","+c.GRPC(0))(); err != nil {
		t.Errorf("with another server to ask: %v", err)
	}

	c.Kill(2)
	for _, args := range [][]string{{"group", "add"}, {"shard", "move", "1", "2"}, {"node", "drain", "1"}} {
		wantFailure(t, c.Args(args...), "config group has no quorum", c.GRPC(1), c.GRPC(2))
	}
	stdout, _, code := c.Run("status", "--check", "--server", c.GRPC(0))
	if code != 1 || len(lines(stdout)) < 3 {
		t.Errorf("status --check: exit %d, %q; want exit 1 and a list of the problems", code, stdout)
	}

	c.Process(1).Signal(syscall.SIGCONT)
	c.Start(2)
	c.MustRun("status", "--check", "--wait", "1m")
}

// TestANodeThatIsAloneDoesNotAdviseInit checks that a new node does not suggest init while none of its join addresses
// responds. The node cannot know whether a cluster exists, and init would create a second one.
func TestANodeThatIsAloneDoesNotAdviseInit(t *testing.T) {
	t.Parallel()
	c := processes.New(t, 2)
	c.Start(0)
	c.Process(0).WaitLine("flotilla: waiting for init", wait.Deadline)
	for _, args := range [][]string{{"status"}, {"status", "--check"}, {"node", "list"}, {"events"}, {"get", "k"}, {"shard", "locate", "k"}, {"group", "add"}} {
		_, stderr, code := c.Run(append(args, "--server", c.GRPC(0))...)
		if code == 0 || strings.Contains(stderr, "run flotilla init") || !strings.Contains(stderr, "do not run init") || !strings.Contains(stderr, c.Gossip(1)) {
			t.Errorf("%v: exit %d, %s; want a failure that advises against init and names the join address", args, code, stderr)
		}
	}
	c.Start(1)
	wait.NoError(t, func() error {
		if _, stderr, _ := c.Run("status", "--server", c.GRPC(0)); !strings.Contains(stderr, "there is no cluster yet: run flotilla init") {
			return fmt.Errorf("the nodes have met, and the status says %s", stderr)
		}
		return nil
	})
}

// TestNoNodeAnswers checks that a command suggests --server if it cannot reach any node.
func TestNoNodeAnswers(t *testing.T) {
	server := porttest.ClosedAddr(t)
	for _, args := range [][]string{{"status"}, {"get", "k", "--timeout", "2s"}, {"put", "k", "v", "--timeout", "2s"}, {"init"}, {"shard", "list"}} {
		wantFailure(t, append(args, "--server", server), "--server")
	}
}
