package main

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/cli"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/goal"
	"github.com/flotilla-kv/flotilla/cmd/flotilla/internal/managecmd"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// createForGrowth creates a balanced cluster of three nodes that chooses its number of groups.
func (c testCluster) createForGrowth() {
	c.Bootstrap(3, cluster.Shape{Shards: 32, Groups: 3})
	c.mustRun("settings set groups auto")
	c.fill(30)
	c.expect("move wait --balanced", exitOK, goal.BalancedText)
}

// joinTwo starts two nodes, and returns as soon as they have registered.
func (c testCluster) joinTwo() {
	c.Start(c.AddNode())
	c.Start(c.AddNode())
	wait.For(c.t, "the registration of the new nodes", func() bool { return len(c.Map().Nodes) == len(c.Nodes) })
}

// expectRest checks that the shard map does not change for longer than any of the planner's usual waits.
func (c testCluster) expectRest() {
	c.t.Helper()
	before := c.Map().Revision
	time.Sleep(45 * time.Second)
	if c.Map().Revision != before {
		c.t.Errorf("the cluster has changed after it was balanced:\n%s", c.expect("events", exitOK, ""))
	}
}

func (c testCluster) listQueue(flag string) (copies []managecmd.CopyJSON) {
	c.t.Helper()
	c.noError(json.Unmarshal([]byte(c.expect("move list -o json "+flag, exitOK, "")), &copies))
	return copies
}

func hasCopy(copies []managecmd.CopyJSON, kind, stage string) bool {
	return slices.ContainsFunc(copies, func(c managecmd.CopyJSON) bool { return c.Kind == kind && c.Stage == stage })
}

// Five nodes cannot lead equal parts of six groups. The planner removes one, but only when the nodes have been the same for a while.
func TestBalancedCountsNodesThatHaveJustJoined(t *testing.T) {
	const obstacle = "measures sizes and loads"
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createForGrowth()
		c.mustRun("group add 3", "settings set groups auto", "move wait --balanced")
		moves := len(c.listQueue(""))
		c.joinTwo()
		c.expect("move wait", exitOK, "")
		c.await("move list", obstacle, true /* wantPresent */)
		c.expect("move list", exitOK, "forecast")
		if copies := c.listQueue("--forecast"); !hasCopy(copies, "shard", "forecast") {
			t.Errorf("--forecast lists %+v, want shards in the forecast", copies)
		}
		if copies := c.listQueue("--queue"); len(copies) > 0 {
			t.Errorf("--queue lists %+v, want nothing before the planner has acted", copies)
		}
		if listed := len(c.listQueue("")); listed != moves {
			t.Errorf("the JSON without a flag lists %d moves, want only the %d earlier ones", listed, moves)
		}
		c.expect("move wait --balanced --timeout 1s", exitFailed, obstacle)

		// The next leader of the config group knows nothing, and its timers start again.
		waiting, leader := c.startJob("move wait --balanced"), c.Leader(1)
		waiting.await(obstacle)
		c.Kill(leader)
		c.Start(leader)
		if code := waiting.exitCode(); code != exitOK {
			t.Fatalf("exit %d, want 0", code)
		}
		if groups := len(c.Map().Groups) - 1; groups != len(c.Nodes) {
			t.Errorf("there are %d groups, want one for each node", groups)
		}
		c.expectRest()
		c.expect("move list", exitOK, goal.BalancedText)
	})
}

func TestBalancedSaysWhatBlocksIt(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(3, smallShape)
		c.Kill(2)
		waiting := c.startJob("move wait --balanced")
		waiting.await(fmt.Sprintf("no response from node %d (%s)", c.ID(2), c.Nodes[2].Name))
		c.Start(2)
		if code := waiting.exitCode(); code != exitOK || strings.Count(waiting.printed(), "no response from") != 1 {
			t.Errorf("exit %d, want 0 and the obstacle once", code)
		}
	})
}

func TestBalancedFailsIfWorkIsHeldBack(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.createForGrowth()
		c.mustRun("move pause")
		c.expect("move wait --balanced", exitOK, goal.BalancedText)
		c.joinTwo()
		c.expect("move wait --balanced", exitFailed, "a pause holds work back until `flotilla move resume`")
		if queue := c.pageState().Queue; queue.Pause.Since == 0 || queue.Shards.Forecast+queue.Shards.Waiting == 0 {
			t.Errorf("the page has the queue %+v, want the pause and the shards that follow it", queue)
		}
		c.mustRun("move resume", "move cancel --all")
		c.expect("move wait --balanced", exitFailed, "a cancellation holds work back until 20")
		c.mustRun("move resume")
		c.expect("move wait --balanced", exitOK, goal.BalancedText)
		c.expect("move wait --balanced 7", exitUsage, "takes no IDs")
	})
}

func TestMoveListShowsShardsAndReplicas(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.Bootstrap(4, cluster.Shape{Shards: 8, Groups: 8})
		c.expect("move wait --balanced", exitOK, goal.BalancedText)
		shard, group := c.Locate("key")
		c.mustRun("move pause", "node drain "+c.Nodes[3].Name, fmt.Sprint("shard move ", shard, " ", 2+(group-1)%8))
		copies := c.listQueue("--queue")
		if !hasCopy(copies, "replica", "waiting") || copies[0].Kind != "shard" || copies[0].Urgency != "order" || copies[0].WaitingFor != "the end of the pause" {
			t.Errorf("the queue is %+v, want the order first, and then the replicas", copies)
		}
		c.expect("move list", exitOK, fmt.Sprintf("and 1 shard: %d waiting", len(copies)))
		var moves []cli.MoveJSON
		c.noError(json.Unmarshal([]byte(c.expect("move list -o json", exitOK, "")), &moves))
		if slices.ContainsFunc(moves, func(m cli.MoveJSON) bool { return m.ID == 0 }) {
			t.Errorf("the JSON without a flag is %+v, want only moves of shards", moves)
		}
	})
}
