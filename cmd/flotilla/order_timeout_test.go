package main

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
)

// cutOff runs an order with growing time limits until it succeeds. Each failure must name its limit, and one must
// name the given state.
func (c testCluster) cutOff(line, state string) {
	c.t.Helper()
	const step = 15 * time.Millisecond
	hasNamedState := false
	for timeout := step; ; timeout += step {
		r := <-c.startOrder(fmt.Sprint(line, " --timeout ", timeout))
		if r.code == exitOK {
			break
		}
		if !strings.Contains(r.stderr, fmt.Sprint("stopped waiting after ", timeout)) || !strings.Contains(r.stdout, string(cli.OrderFailed)) {
			c.t.Fatalf("%s exits with %d and prints %s%s, want a failure by its timeout", line, r.code, r.stdout, r.stderr)
		}
		hasNamedState = hasNamedState || strings.Contains(r.stderr, state)
	}
	if !hasNamedState {
		c.t.Errorf("%s has never said %q", line, state)
	}
}

func TestAnOrderThatTimesOutHalfwayNamesTheState(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 4, Groups: 2})
		c.SetDelay(20 * time.Millisecond)
		if _, err := backup.CloseForRestore(t.Context(), "interrupted", c.nodes()); err != nil {
			t.Fatal(err)
		}
		c.cutOff("backup abandon interrupted", "may still be closed")
		c.mustRun("put key value")
		c.cutOff("freeze", "some groups may be frozen")
		c.expect("get key", exitFailed, "frozen")
		c.cutOff("freeze --undo", "the cluster stays frozen: run the command again")
		c.expect("get key", exitOK, "value")
		c.mustRun("freeze")
		c.cutOff("freeze --undo --accept-loss", "some groups may still be frozen")
		c.expect("get key", exitOK, "value")
	})
}

func TestATakeOverThatTimesOutNamesTheState(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createAlone()
		c.mustRun("put key value")
		location := c.startArchive()
		standby := c.standbyOf(location)
		takeOver := "take-over --temp " + t.TempDir() + " " + location
		standby.endsAs(standby.startOrder(takeOver+" --timeout 2s"), cli.OrderFailed, "nothing was changed")
		c.mustRun("put key later", "freeze")
		// The command waits for two records, and then for the follower, which has stopped.
		standby.endsAs(standby.startOrder(takeOver+" --timeout 4s"), cli.OrderFailed, "is claimed for the standby")
		c.expect("freeze --undo", exitFailed, "")
		standby.endsAs(standby.startOrder(takeOver+" --timeout 1m"), cli.OrderDone, "")
		standby.expect("get key", exitOK, "later")
	})
}
