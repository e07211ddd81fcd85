//go:build process && long

package process

import (
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestRepairsGoBeforeADrain drains one of six nodes with slow copies, and then loses another.
func TestRepairsGoBeforeADrain(t *testing.T) {
	c := processes.Bootstrap(t, 6, cluster.Shape{Shards: 64, Groups: 12})
	data := rows{count: 150_000, seed: 1, isStarved: true}
	data.load(t, c.RESP(0))
	c.Settle()
	load := startCheckedLoad(t, c)
	lost, drained := c.ID(4), c.ID(5)
	// A replica takes about a minute at this rate.
	c.SetSetting("copy-rate", "64KiB")
	c.MustRun("node", "drain", c.Nodes[5].Name)
	wait.For(t, "the drain copies replicas", func() bool { return len(replicaCopiesOf(c, lost)) >= 4 })
	drainedBefore := len(dataGroupsOn(c.Map(), drained))

	c.Kill(4)
	wait.NoError(t, func() error { _, err := c.TryRun(t.Context(), "node", "remove", c.Nodes[4].Name); return err })
	began, lacking := time.Now(), dataGroupsOn(c.Map(), lost)
	wait.NoError(t, func() error { return checkRepairsRun(c, lost, drained) })
	t.Logf("the repairs of %d groups have the nodes to themselves after %v", len(lacking), time.Since(began).Round(time.Millisecond))
	copies := replicaCopiesOf(c, lost)
	if left := len(dataGroupsOn(c.Map(), drained)); left < drainedBefore || !slices.ContainsFunc(copies, func(r replicaCopy) bool { return r.isHeld }) {
		t.Errorf("%d of %d replicas are left on the drained node, and the copies are %+v; want the drain to be held before any has left", left, drainedBefore, copies)
	}

	c.SetSetting("copy-rate", "2MiB")
	for _, id := range []uint64{lost, drained} {
		wait.Within(t, rebalanceDeadline, func() error {
			if groups := dataGroupsOn(c.Map(), id); len(groups) > 0 {
				return fmt.Errorf("node %d still has %d replicas", id, len(groups))
			}
			return nil
		})
		t.Logf("node %d has no replica left after %v", id, time.Since(began).Round(time.Second))
	}
	load.check(t, "a drain and a lost node", true /* mayFail */)
	data.check(t, c.RESP(0))
}

// replicaCopy is a learner of a data group.
type replicaCopy struct {
	group, from, to  uint64
	isRepair, isHeld bool
}

// replicaCopiesOf returns the learners. Those of the groups that have a voter on the lost node count as repairs.
func replicaCopiesOf(c *processes.Cluster, lost uint64) (copies []replicaCopy) {
	s := c.Status()
	for _, g := range s.Groups[1:] {
		lacksVoter := slices.ContainsFunc(g.Replicas, func(r *flotillav1.ReplicaStatus) bool { return r.NodeId == lost && r.Role != "learner" })
		for _, r := range g.Replicas {
			isThis := func(h *flotillav1.HeldReplica) bool { return h.Group == g.Id && h.ReplicaId == r.ReplicaId }
			if r.Role == "learner" {
				copies = append(copies, replicaCopy{g.Id, g.LeaderNode, r.NodeId, lacksVoter, slices.ContainsFunc(s.Holds.GetReplicas(), isThis)})
			}
		}
	}
	return copies
}

// dataGroupsOn returns the data groups that have a voter on a node.
func dataGroupsOn(m *flotillav1.ShardMap, node uint64) []*flotillav1.Group {
	return slices.DeleteFunc(slices.Clone(m.Groups[1:]), func(g *flotillav1.Group) bool {
		return !slices.ContainsFunc(g.Members, func(m *flotillav1.GroupMember) bool { return m.NodeId == node && !m.Learner })
	})
}

// checkRepairsRun returns nil if each group of the lost node is being repaired, or waits only for other repairs, and if
// no other copy uses the nodes of a repair.
func checkRepairsRun(c *processes.Cluster, lost, drained uint64) error {
	running := slices.DeleteFunc(replicaCopiesOf(c, lost), func(r replicaCopy) bool { return r.isHeld })
	incoming, forRepairs := make(map[uint64]int), make(map[uint64]bool)
	for _, r := range running {
		if r.isRepair {
			incoming[r.to]++
			forRepairs[r.from], forRepairs[r.to] = true, true
		}
	}
	for _, r := range running {
		if !r.isRepair && (forRepairs[r.from] || forRepairs[r.to]) {
			return fmt.Errorf("%+v uses a node of a repair", r)
		}
	}
	m := c.Map()
	for _, g := range dataGroupsOn(m, lost) {
		if slices.ContainsFunc(running, func(r replicaCopy) bool { return r.group == g.Id }) {
			continue
		}
		hasLearner := slices.ContainsFunc(g.Members, func(m *flotillav1.GroupMember) bool { return m.Learner })
		for _, n := range m.Nodes {
			// A group that has a learner waits for that learner's node. Any other group can use all nodes that it is not on.
			i := slices.IndexFunc(g.Members, func(m *flotillav1.GroupMember) bool { return m.NodeId == n.Id })
			isTarget := (i < 0 && !hasLearner) || (i >= 0 && g.Members[i].Learner)
			if isTarget && n.Id != drained && incoming[n.Id] < 2 {
				return fmt.Errorf("group %d has no repair, although node %d receives only %d", g.Id, n.Id, incoming[n.Id])
			}
		}
	}
	if len(forRepairs) == 0 {
		return errors.New("no repair runs")
	}
	return nil
}

// TestAnOrderGoesBeforeThePlannersMoves orders a move while the planner has many slow moves on the same route.
func TestAnOrderGoesBeforeThePlannersMoves(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 64, Groups: 1})
	data := rows{count: 100_000, seed: 1, isStarved: true}
	data.load(t, c.RESP(0))
	load := startCheckedLoad(t, c)
	c.SetSetting("copy-rate", "256KiB")
	c.MustRun("group", "add")
	listMoves := func() []*flotillav1.Move {
		list, err := c.ClusterClient(0).ListMoves(t.Context(), new(flotillav1.ListMovesRequest))
		if err != nil {
			t.Fatal(err)
		}
		return list.Moves
	}
	wait.For(t, "the planner's moves run", func() bool {
		return slices.ContainsFunc(listMoves(), func(m *flotillav1.Move) bool { return m.BytesDone > 0 })
	})
	planned, shard := listMoves(), uint64(0)
	for slices.ContainsFunc(planned, func(m *flotillav1.Move) bool { return m.Shard == shard }) {
		shard++
	}

	began := time.Now()
	c.MustRun("shard", "move", fmt.Sprint(shard), fmt.Sprint(planned[0].To), "--wait")
	took := time.Since(began)
	open := len(slices.DeleteFunc(listMoves(), func(m *flotillav1.Move) bool { return m.Ended != "" }))
	t.Logf("the order took %v, and %d of the planner's %d moves are still open", took.Round(time.Millisecond), open, len(planned))
	if open < len(planned)*2/3 {
		t.Errorf("the order has ended after %d of the planner's %d moves", len(planned)-open, len(planned))
	}

	c.SetSetting("copy-rate", "default")
	c.MustRun("move", "wait")
	if verified := verifiedMoves(c); verified != len(planned)+1 {
		t.Errorf("%d moves were verified, want the planner's %d and the order", verified, len(planned))
	}
	load.check(t, "an order beside the planner's moves", false /* mayFail */)
	data.check(t, c.RESP(0))
	c.MustVerify()
}
