//go:build process

package process

import (
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestKilledAtAnyMoment kills all nodes at once and starts them in a different order. It then kills one node
// repeatedly during its startup, and stops it with two SIGTERMs. Every acknowledged write must survive, and the second
// signal must have no effect.
func TestKilledAtAnyMoment(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	r := rows{count: 5_000, seed: 1}
	r.load(t, c.RESP(0))
	c.KillAll()
	for _, i := range []int{2, 0, 1} {
		c.Start(i)
	}
	for i := range c.Nodes {
		c.WaitReady(i)
		r.check(t, c.RESP(i))
	}

	r.seed++
	r.load(t, c.RESP(1))
	const victim = 2
	c.Kill(victim)
	for delay := time.Millisecond; delay < time.Second; delay *= 2 {
		c.Start(victim)
		// Each round kills the node at a later point of its startup.
		select {
		case <-c.Process(victim).Exited:
			t.Fatalf("the node exited by itself:\n%s", c.Process(victim).Tail(20))
		case <-time.After(delay):
		}
		c.Kill(victim)
	}
	c.Start(victim)
	c.Settle()
	r.check(t, c.RESP(victim))
	waitCaughtUp(t, c, victim)
	checkReplicasEqual(t, c)

	c.Process(victim).Signal(syscall.SIGTERM)
	c.Process(victim).Cmd.Process.Signal(syscall.SIGTERM) // fails only if it has already ended
	if code := c.Process(victim).WaitExit(wait.Deadline); code != 0 {
		t.Errorf("after two SIGTERMs the node exited with %d, want 0:\n%s", code, c.Process(victim).Tail(20))
	}
	c.Start(victim)
	c.WaitReady(victim)
}
