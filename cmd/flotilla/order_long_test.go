//go:build long

package main

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// groupsOn returns the groups with a voter or a learner on a node.
func (c testCluster) groupsOn(node uint64) (groups []uint64) {
	for _, g := range c.Map().Groups {
		if slices.ContainsFunc(g.Members, func(m *flotillav1.GroupMember) bool { return m.NodeId == node }) {
			groups = append(groups, g.Id)
		}
	}
	return groups
}

// layout lists the replicas of all groups.
func (c testCluster) layout() (text string) {
	for _, g := range c.Map().Groups {
		for _, m := range g.Members {
			text += fmt.Sprintf("%d:%d@%d ", g.Id, m.ReplicaId, m.NodeId)
		}
	}
	return text
}

func (c testCluster) awaitLearner() {
	wait.For(c.t, "a replica is being copied", func() bool {
		return slices.ContainsFunc(c.Map().Groups[1:], func(g *flotillav1.Group) bool { return len(g.Members) > 3 })
	})
}

// replicaOrder returns a node that has a replica of group 2, and one that has none.
func (c testCluster) replicaOrder() (from, to uint64) {
	for i := range c.Nodes {
		if slices.Contains(c.groupsOn(c.ID(i)), 2) {
			from = c.ID(i)
		} else {
			to = c.ID(i)
		}
	}
	return from, to
}

func TestLongOrdersForNodesAndReplicas(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		for _, zone := range []string{"a", "b", "c", "d", "d"} {
			c.Nodes[c.AddNode()].Zone = zone
		}
		c.Bootstrap(len(c.Nodes), cluster.Shape{Shards: 4, Groups: 2})
		c.expect("node drain n1 n2 n3", exitFailed, "add nodes first, or drain fewer")
		c.expect("node drain --zone west", exitFailed, `the zones are ["a" "b" "c" "d"]`)
		c.expect("plan --what-if --drain n4,n5", exitOK, "would move")
		for range 2 {
			if r := c.reach("node drain --zone d"); len(r.Nodes) != 2 || len(c.groupsOn(c.ID(3)))+len(c.groupsOn(c.ID(4))) > 0 {
				t.Fatalf("after %s, the replicas are %s", r.stdout, c.layout())
			}
		}
		c.reach("settings set balancing off")
		for range 2 {
			c.reach("node drain n4 n5 --back")
		}
		for range 2 {
			c.reach("group move-replica 2 n1 n4")
			if !slices.Contains(c.groupsOn(c.ID(3)), 2) || slices.Contains(c.groupsOn(c.ID(0)), 2) {
				t.Fatalf("the replicas are %s, want one of group 2 on n4 instead of n1", c.layout())
			}
		}
		c.expect("group move-replica 2 n2 n5", exitFailed, "fewer zones")
		c.expect("explain group 2", exitOK, "balancing leaves it there")
		c.reach("group transfer-leader 2 n4")
		if leader := c.Leader(2); leader != 3 {
			t.Errorf("the node with index %d leads group 2, want n4", leader)
		}
		c.reach("group unpin 2")

		c.endsAs(c.startOrder("settings set leader-zone d --wait"), cli.OrderFailed, "balancing is off")
		c.expect("status", exitOK, "no replica in the leader-zone")
		c.mustRun("settings set balancing on")
		c.reach("settings set leader-zone d")
		if leader := c.Leader(3); leader < 3 {
			t.Errorf("the node with index %d leads group 3, want one in zone d", leader)
		}
		c.reach("settings set replicas 5")
		if n := len(c.groupsOn(c.ID(0))); n != 3 {
			t.Errorf("the replicas are %s, want all groups on n1", c.layout())
		}
		// No node can take the replicas of the removed one.
		c.Kill(4)
		c.endsAs(c.startOrder("node remove n5 --wait"), cli.OrderFailed, "the planner finds no way")
	})
}

// startSlowCopies makes a cluster of four nodes, in which each copy takes about a minute.
func (c testCluster) startSlowCopies() {
	c.Bootstrap(4, cluster.Shape{Shards: 2, Groups: 2})
	c.mustRun("settings set balancing off", "settings set copy-rate 64KiB")
	c.fill(400)
}

func TestLongAWaitFailsIfItsOrderIsUndone(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.startSlowCopies()
		before := c.layout()
		from, to := c.replicaOrder()
		source := c.Map().Shards[0].Group
		for _, step := range []struct{ order, undo, text string }{
			{fmt.Sprint("node drain ", from), fmt.Sprint("node drain --back ", from), "is no longer being drained"},
			{fmt.Sprint("group move-replica 2 ", from, to), "group unpin 2", "no longer moves"},
			{fmt.Sprint("shard move 0-1 ", 5-source), fmt.Sprint("shard move 0 ", source), "shard 0 will not get there"},
		} {
			waiting := c.startOrder(step.order + " --wait")
			time.Sleep(5 * time.Second)
			began := time.Now()
			c.reach("%s", step.undo)
			c.endsAs(waiting, cli.OrderFailed, step.text)
			// The config group is so small that its replica has moved.
			if _, got, _ := strings.Cut(c.layout(), " 2:"); !strings.HasSuffix(before, got) || time.Since(began) > 5*time.Second {
				t.Errorf("%v after %s, the replicas are %s; want %s", time.Since(began), step.undo, c.layout(), before)
			}
		}
		c.endsAs(c.startOrder(fmt.Sprint("node drain --wait --timeout 3s ", from)), cli.OrderFailed, "stopped waiting, but the order stands")
	})
}

func TestLongAWaitFailsIfItsTargetIsLost(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.startSlowCopies()
		c.mustRun("settings set replace-after 1m")
		from, to := c.replicaOrder()
		waiting := c.startOrder(fmt.Sprint("group move-replica --wait 2 ", from, to))
		c.awaitLearner()
		c.Kill(slices.IndexFunc(c.Nodes, func(n *cluster.Node) bool { return n.Name == c.Map().Nodes[to-1].Name }))
		began := time.Now()
		c.endsAs(waiting, cli.OrderFailed, "the goal cannot be reached now")
		if took := time.Since(began); took < goal.Patience || took > 3*time.Minute {
			t.Errorf("the wait has failed after %v", took)
		}
	})
}

func TestLongAWaitNamesAPauseAndACancellation(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.startSlowCopies()
		from, to := c.replicaOrder()
		drain := fmt.Sprint("node drain --wait ", from)
		c.mustRun("move pause --wait -o json")
		c.endsAs(c.startOrder(drain), cli.OrderFailed, "moves are paused until somebody runs flotilla move resume")
		c.mustRun("move resume --wait -o json")
		waiting := []<-chan orderResult{
			c.startOrder(drain), c.startOrder(fmt.Sprint("group move-replica --wait 2 ", from, to)), c.startOrder("group remove 3 --wait"),
		}
		time.Sleep(5 * time.Second)
		c.mustRun("move cancel --all --wait -o json")
		for _, done := range waiting {
			c.endsAs(done, cli.OrderFailed, "the order was undone")
		}
		c.mustRun("settings set copy-rate default", "move pause --for 50s")
		c.endsAs(c.startOrder(drain), cli.OrderDone, "flotilla move resume ends that earlier")
	})
}

// The drain needs all other nodes, so none can replace the one that restarts.
func TestLongADrainOutlastsARestart(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.startSlowCopies()
		from, to := c.replicaOrder()
		waiting := c.startOrder(fmt.Sprint("node drain --wait ", from))
		c.awaitLearner()
		target := slices.IndexFunc(c.Nodes, func(n *cluster.Node) bool { return n.Name == c.Map().Nodes[to-1].Name })
		c.Kill(target)
		time.Sleep(4 * goal.Patience)
		c.Start(target)
		c.mustRun("settings set copy-rate default")
		c.endsAs(waiting, cli.OrderDone, "may return within 5m0s")
	})
}

func TestLongScalingCanBeRunAgain(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		for i := range 4 {
			c.Nodes[c.AddNode()].Name = fmt.Sprint("f-", i)
		}
		c.Bootstrap(4, cluster.Shape{Shards: 4, Groups: 4})
		c.mustRun("move pause", "node drain f-3", "move cancel --all", "move pause --for 1s")
		c.reach("node scale f 3")
		c.Kill(3)
		c.reach("node scale f 3 --finish")
		// No node can take the replicas of f-2. The second run must not go on to f-1.
		c.Kill(2)
		for range 2 {
			c.expect("node scale f 1 --finish --yes", exitFailed, "the planner finds no way")
		}
	})
}
