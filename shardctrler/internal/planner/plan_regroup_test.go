package planner

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

// The limits are multiples of the least bytes, which are the share of the new nodes.
func TestWhatTheGrowthOfASmallClusterCopies(t *testing.T) {
	for _, c := range []struct {
		zones            string
		from, to, groups int
		limit            float64
	}{
		{"a", 3, 4, 4, 1.3}, {"a", 3, 5, 5, 1.3}, {"a", 3, 6, 6, 1.15}, {"a", 3, 9, 9, 1.15}, {"a", 6, 7, 7, 1.7},
		{"abc", 3, 4, 4, 1}, {"abc", 3, 5, 5, 1}, {"abc", 3, 6, 6, 1.15}, {"abc", 3, 9, 18, 1.25}, {"abc", 6, 7, 14, 4.3},
	} {
		all, when := machines(c.to, c.zones, 2 /* cores */, 100*gb), fmt.Sprintf("from %d to %d nodes in the zones %s", c.from, c.to, c.zones)
		f := newFleet(t, topologytest.AutoGroups(1024), gb, all[:c.from])
		f.join(all[c.from:]...)
		copies := f.settleAndCountCopies() / (3 * (1 - float64(c.from)/float64(c.to)))
		t.Logf("%s: %.2f times the least bytes", when, copies)
		if copies > c.limit {
			t.Errorf("%s: want at most %.2f", when, c.limit)
		}
		f.checkGroups(when, c.groups)
		if c.zones == "abc" {
			f.checkEven(when)
		} else if stored, led := f.largestDeviation(f.storedBytes()), f.largestDeviation(f.ledBytes()); max(stored, led) > unevenMax {
			t.Errorf("%s: stored bytes differ by %.2f from the mean, and led bytes by %.2f", when, stored, led)
		}
	}
}

// settleBeforeRest carries out what the planner does at once after a node has come or gone. No shard may move.
func (f *fleet) settleBeforeRest(when string) {
	f.t.Helper()
	config := f.state.Config().Num
	f.distort = func(o *topology.Observed) { o.Steady = topology.LoadSettleTime - 1 }
	f.settle()
	if f.state.Config().Num != config {
		f.t.Fatalf("%s: shards have moved: %s", when, f.state.Config().Reason)
	}
	f.checkObstacle(ObstacleBusy, "load-wait", "groups")
	f.distort = func(*topology.Observed) {}
}

func TestNewNodesGetReplicasFirstIfAllCanLead(t *testing.T) {
	f := newFleet(t, topology.Init{Shards: 256, Replicas: 3, Groups: 3, AutoGroups: true}, 9*bytesPerGroup, machines(3, "a", 2 /* cores */, 1000*gb))
	f.checkGroups("at first", 9)
	f.join(machines(2, "a", 2 /* cores */, 1000*gb)...)
	f.settleBeforeRest("after the join")
	if stored := f.largestDeviation(f.storedBytes()); stored > unevenMax {
		t.Errorf("with replicas alone, stored bytes differ by %.2f from the mean", stored)
	}
	f.checkGroups("at rest", 10)
}

func TestGroupsChangeOnlyAfterADrainedNodeIsRemoved(t *testing.T) {
	f := newFleet(t, topologytest.AutoGroups(256), gb, machines(6, "a", 2 /* cores */, 100*gb))
	before, stored := f.state, f.storedBytes()[6]
	f.mustOrder(topology.DrainNode{Node: 6})
	for topology.ReplicasAt(f.state, 6) > 0 && f.step() {
	}
	if f.copiedBytes != stored || f.state.Config().Num != before.Config().Num {
		t.Errorf("the drain has copied %d bytes, and the config is %q; want only the node's %d bytes", f.copiedBytes, f.state.Config().Reason, stored)
	}
	f.checkGroups("while the node may return", 6)
	f.mustOrder(topology.RemoveNode{Node: 6})
	f.settleBeforeRest("after the removal")
	f.checkGroups("at rest", 5)
}

func TestSurplusGroupsAreMergedOnlyIfThatPays(t *testing.T) {
	f := newBusyFleet(t, topologytest.AutoGroups(256), 10*gb, machines(15, "a", 2 /* cores */, 100*gb))
	f.shrinkTo(3)
	for _, c := range []struct {
		utilization float64
		groups      int
	}{{0, 15}, {mergeUtilization / 2, 15}, {2 * mergeUtilization, 3}} {
		for i := range f.reads {
			f.reads[i] = c.utilization * 3 * 2 / float64(len(f.reads))
		}
		f.run(time.Hour)
		if groups := len(f.state.DataGroups()); groups != c.groups {
			t.Errorf("with requests on %.2f of the cores, there are %d groups, want %d", c.utilization, groups, c.groups)
		}
	}
}

// Release 0.8.0 may lead the config group at feature level 8, and wants other numbers of groups.
func TestTheNumberOfGroupsStaysUntilTheUpgradeIsFinished(t *testing.T) {
	initCmd := topologytest.AutoGroups(256)
	initCmd.Level = protocol.Level8
	all := machines(6, "abc", 2 /* cores */, 100*gb)
	f := newFleet(t, initCmd, gb, all[:3])
	f.join(all[3:]...)
	f.checkGroups("at level 8", 4)
	f.checkAdvice("upgrade finish", true /* wantPresent */)
	if slices.ContainsFunc(f.state.Nodes, func(n topology.Node) bool { return f.storedBytes()[n.ID] == 0 }) {
		t.Errorf("the nodes store %v, want replicas on each", f.storedBytes())
	}
	f.mustOrder(topology.RaiseLevel{Level: protocol.Level9, Nodes: []raft.NodeID{1, 2, 3, 4, 5, 6}})
	f.checkGroups("at level 9", 6)
	f.checkAdvice("upgrade finish", false /* wantPresent */)
	f.checkEven("at level 9")
}
