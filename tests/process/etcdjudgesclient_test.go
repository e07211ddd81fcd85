//go:build process && long

package process

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestEtcdJudgeGoClient runs the tasks of tests/etcd/goclient.
func TestEtcdJudgeGoClient(t *testing.T) {
	needsEtcdJudges(t)
	binary := filepath.Join(t.TempDir(), "goclient")
	runGoInEtcdModule(t, "build", "-o", binary, "./goclient")
	finish := func(t *testing.T, task *processes.Command) {
		t.Helper()
		stdout, stderr, code := task.Wait(5 * time.Minute)
		t.Log(stdout, stderr)
		if code != 0 {
			t.Fatalf("goclient: exit %d", code)
		}
	}
	// run runs a task and returns the CPU time that the nodes spent on it.
	run := func(t *testing.T, c *processes.Cluster, task string) (cpu time.Duration) {
		t.Helper()
		nodes := []*processes.Process{c.Process(0), c.Process(1), c.Process(2)}
		before := cpuOfAll(t, nodes)
		finish(t, processes.StartCommand(t, binary, append([]string{task}, endpoints(c)...)...))
		return cpuOfAll(t, nodes) - before
	}
	t.Run("leases", func(t *testing.T) {
		t.Logf("the nodes have used %v of CPU", run(t, bootstrapWithEtcd(t, cluster.Shape{}), "leases"))
	})
	t.Run("watchers", func(t *testing.T) {
		c := bootstrapWithEtcd(t, cluster.Shape{})
		run(t, c, "fill")
		t.Logf("the nodes have used %v of CPU for the watchers", run(t, c, "resume"))
	})
	for name, commands := range map[string][][]string{
		"locks above the rate of a user":  {{"etcd", "create", "default"}, {"user", "set", "default", "--max-rate", "3"}},
		"locks above the rate of an etcd": {{"etcd", "create", "default", "--max-rate", "3"}},
	} {
		t.Run(name, func(t *testing.T) {
			c := bootstrapWithEtcd(t, cluster.Shape{})
			for _, command := range commands {
				c.MustRun(command...)
			}
			run(t, c, "locks")
		})
	}
	// Each node is stopped and restarted in turn. The client starts with a single address, and none of its writes may fail.
	t.Run("SIGTERM", func(t *testing.T) {
		c := bootstrapWithEtcd(t, cluster.Shape{})
		writer := processes.StartCommand(t, binary, "write", c.Etcd(0))
		for i := range c.Nodes {
			awaitWrites(t, c, writer, i)
			c.Stop(i)
			awaitWrites(t, c, writer, (i+1)%len(c.Nodes))
			c.Start(i)
			c.Settle()
		}
		writer.Interrupt()
		finish(t, writer)
	})
}
