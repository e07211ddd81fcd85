package sim

import (
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
	"github.com/flotilla-kv/flotilla/shardctrler"
	"github.com/flotilla-kv/flotilla/shardctrler/ctrltest"
)

// status returns what flotilla status would get at this instant.
func (g *growth) status() *flotillav1.ClusterStatus {
	var reports []*flotillav1.NodeReport
	for _, n := range g.upNodes() {
		if n.host != nil {
			reports = append(reports, shardctrler.Report(n.id, shardctrler.OverMultiraft(n.host), n.kv, new(flotillav1.GetNodeReportRequest)))
		}
	}
	return shardctrler.StatusOf(g.state().Map(), reports)
}

// drawPromise picks nodes that are safe to stop according to the command "status" or "can-stop". The result promise
// names the command that said so. It is empty if neither allows any node to stop.
func (g *growth) drawPromise(status *flotillav1.ClusterStatus) (promise string, victims []*node) {
	candidates := slices.DeleteFunc(g.upNodes(), func(n *node) bool { return n.host == nil })
	g.rng.Shuffle(len(candidates), func(i, j int) { candidates[i], candidates[j] = candidates[j], candidates[i] })
	zone, survival := candidates[0].zone(), report.SurvivalOf(status)
	inZone := slices.DeleteFunc(slices.Clone(candidates), func(n *node) bool { return n.zone() != zone })
	switch choice := g.rng.IntN(4); {
	case choice == 0 && survival.Failures > 0:
		return "status, for nodes", candidates[:survival.Failures]
	case choice == 1 && survival.SurvivesZone():
		return "status, for a zone", inZone
	case choice == 2 && report.CanStop(status, slices.Concat(report.NodesIn(status, zone), report.NodesIn(status, "")), g.clock()).OK:
		return "can-stop, for a zone", inZone
	}
	var ids []uint64
	// Pick as many nodes as can-stop allows.
	for _, n := range candidates {
		if report.CanStop(status, append(ids, uint64(n.id)), g.clock()).OK {
			promise = "can-stop, for nodes"
			ids = append(ids, uint64(n.id))
			victims = append(victims, n)
		}
	}
	return promise, victims
}

// unservedGroups returns the groups that cannot complete a read index within a few seconds.
func (g *growth) unservedGroups(groups []*flotillav1.GroupStatus) []*flotillav1.GroupStatus {
	served := make(map[uint64]bool)
	// Wait for messages of the stopped nodes that are still in flight.
	g.advance(time.Second)
	for began := g.now; len(groups) > 0 && g.now-began < 8*time.Second; {
		for _, group := range groups {
			for _, n := range g.upNodes() {
				if n.host == nil {
					continue
				}
				n.host.ReadIndex(raft.GroupID(group.Id), multiraft.ReadOptions{}, func(_ raft.Index, err error) {
					served[group.Id] = served[group.Id] || err == nil
				})
				n.runUntilIdle()
			}
		}
		g.advance(500 * time.Millisecond)
		groups = slices.DeleteFunc(groups, func(group *flotillav1.GroupStatus) bool {
			_, exists := g.state().Group(raft.GroupID(group.Id))
			return served[group.Id] || !exists
		})
	}
	return groups
}

// TestNodesDeclaredSafeToStopCanBeStopped stops the nodes that "status" or "can-stop" declares safe to stop, and checks
// that all groups still serve. Meanwhile other nodes join, drain, crash and catch up.
func TestNodesDeclaredSafeToStopCanBeStopped(t *testing.T) { tryPromises(t, *firstFlag) }

func tryPromises(t *testing.T, seed uint64) {
	g := newGrowth(t, seed, 8 /* shards */)
	promiseCounts := make(map[string]int)
	for round := range 24 {
		switch {
		case round%3 == 2 && len(g.nodes) < 7:
			n := g.newNode()
			n.omitsZone = len(g.nodes) == 7
			g.hardware.diskBytes[n] = g.nextDiskBytes()
			n.start()
		case round == 15 && g.chance(50):
			g.propose(ctrltest.Set{Name: "replicas", Number: 5})
		case round%6 == 0:
			g.propose(ctrltest.DrainNode{Node: g.anyUp().id})
		case g.chance(25):
			g.anyUp().crash()
		}
		g.advance(g.upTo(3 * time.Second))
		s := g.status()
		promise, victims := g.drawPromise(s)
		promiseCounts[promise]++
		var ids []raft.NodeID
		for _, n := range victims {
			ids = append(ids, n.id)
			n.crash()
		}
		if promise != "" {
			if stuckGroups := g.unservedGroups(s.Groups); len(stuckGroups) > 0 {
				t.Fatalf("seed %d, round %d: %s promised that the nodes %v may be stopped, but these groups no longer serve: %v", seed, round, promise, ids, stuckGroups)
			}
		}
		for _, n := range g.nodes {
			// Forget the crashes, or the planner would soon distrust all nodes and put them on probation.
			n.crashes = nil
			n.restartIfDown()
		}
	}
	t.Logf("seed %d: %v", seed, promiseCounts)
	if promiseCounts[""] > 20 {
		t.Errorf("seed %d: in %d of 24 rounds no node was declared safe to stop, want at most 20", seed, promiseCounts[""])
	}
}
