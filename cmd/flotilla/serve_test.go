package main

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/serve"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler"
)

func TestARemovedNodeKeepsWhatMayBeTheLastCopy(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(5, cluster.Shape{Shards: 4, Groups: 2})
		c.SetSetting("balancing", "off")
		_, nodes := c.groupToLose()
		removed := nodes[2]
		spare := c.AddNode()
		c.Start(spare)
		c.Settle()
		c.Kill(removed)
		time.Sleep(10 * time.Second)
		c.mustRun("node remove " + c.Nodes[removed].Name)
		c.Settle()
		restartRemoved := func() error {
			time.Sleep(30 * time.Second)
			c.Start(removed)
			n := c.Node(removed)
			wait.For(t, "the node learns of its removal", func() bool { return len(n.Failed()) > 0 })
			defer c.WaitFailure(removed)
			return serve.ProtectLastCopy(t.Context(), n, shardctrler.ErrNodeRemoved)
		}
		_, nodes = c.groupToLose()
		c.Kill(nodes[0])
		c.Kill(nodes[1])
		if err := restartRemoved(); errors.Is(err, shardctrler.ErrNodeRemoved) || !strings.Contains(err.Error(), "only 1 of the 3") {
			t.Errorf("while a group has no majority: got %v, want advice to keep the data", err)
		}
		c.Start(nodes[0])
		if err := restartRemoved(); !errors.Is(err, shardctrler.ErrNodeRemoved) {
			t.Errorf("after the majority has returned: got %v, want ErrNodeRemoved", err)
		}
	})
}
