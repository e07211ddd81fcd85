//go:build long

package planner

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

// The following tests repeat the property tests with more cases. The quick targets of the Makefile limit the number of
// cases, and the long target does not.

func TestLongAConfigGroupThatWentBack(t *testing.T)      { TestAConfigGroupThatWentBack(t) }
func TestLongGroupsArePlacedWell(t *testing.T)           { TestGroupsArePlacedWell(t) }
func TestLongPlansEndEven(t *testing.T)                  { TestPlansEndEven(t) }
func TestLongTakingBack(t *testing.T)                    { TestTakingBackCostsLittleMoreThanUndoing(t) }
func TestLongPredict(t *testing.T)                       { TestPredict(t) }
func TestLongAddingANodeCopiesNothingTwice(t *testing.T) { TestAddingANodeCopiesNothingTwice(t) }

func TestLongAYearOf200Nodes(t *testing.T) {
	for seed := range uint64(3) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			simulateYear(t, seed, 200, 16384)
		})
	}
}

func TestLongYearsOfSmallClusters(t *testing.T) {
	for seed := range uint64(40) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			simulateYear(t, 100+seed, 8+int(seed), 1024)
		})
	}
}

// At each cluster size, all nodes store and lead about the same amount. That holds after growing, after changing the
// number of replicas, and after shrinking.
func TestLongClustersOfAnySizeAreEven(t *testing.T) {
	for n := 15; n <= 48; n++ {
		all := machines(n+9, "abc", 2 /* cores */, 100*gb)
		f := newFleet(t, topologytest.AutoGroups(1024 /* shards */), 10*gb, all[:3])
		f.join(all[3:n]...)
		f.settle()
		f.checkEven(fmt.Sprint(n, " nodes"))
		f.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 5})
		f.settle()
		f.checkEven(fmt.Sprint(n, " nodes with 5 replicas"))

		// With unequal zones, some nodes have five or seven replicas instead of six. The sizes of the groups cannot
		// make up for that if two such nodes share most of their groups, and the planner does not prevent that.
		limit := topology.Choose(n%3 == 0, unevenMax, 1.0/6)
		f.mustOrder(topology.Set{Name: topology.SettingReplicas, Number: 3})
		f.settle()
		f.checkEvenWithin(limit, fmt.Sprint(n, " nodes with 3 replicas"))
		f.join(all[n:]...)
		f.settle()
		f.shrinkTo(raft.NodeID(n))
		f.checkEvenWithin(limit, fmt.Sprint("down to ", n, " nodes"))
	}
}

func TestLongPlansInAnyHistory(t *testing.T) { playHistories(t, 0, 2000) }

func TestLongTheQueueInAnyHistory(t *testing.T) { queueInHistories(t, 0, 500) }

func TestLongMaintenanceInAnyHistory(t *testing.T) { maintenanceInHistories(t, 500) }

func TestLongMixedZonesComeToRest(t *testing.T) { mixZones(t, 100) }

// The cluster grows to 150 nodes and 15 TiB. Each node has 16 cores and adds an equal part of the data.
func TestLongTheDefaultShardsReach150Nodes(t *testing.T) {
	const bytesPerNode = 15 << 40 / 150
	all := machines(150, "abc", 16 /* cores */, 500*gb)
	f := newFleet(t, topologytest.AutoGroups(1024 /* shards */), 30*bytesPerNode, all[:30])
	var largest int64
	for _, nodes := range []int{60, 66, 99, 150} {
		f.join(all[len(f.state.Nodes):nodes]...)
		copies := f.settleAndCountCopies()
		f.resize(int64(nodes) * bytesPerNode)
		f.settle()
		largest = slices.Max(slices.Collect(maps.Values(f.groupBytes())))
		t.Logf("%d nodes: %d groups of up to %d GiB; stored within %.0f %%, led within %.0f %%; copied %.2f times", nodes,
			len(f.state.DataGroups()), largest/gb, 100*f.largestDeviation(f.storedBytes()), 100*f.largestDeviation(f.ledBytes()), copies)
	}
	f.checkEven("at the end")
	if largest > bytesPerGroup || len(f.notes.Advice)+len(f.notes.Warnings) > 0 {
		t.Errorf("the largest group has %d GiB, and the planner's notes are %+v; want at most bytesPerGroup and no notes", largest/gb, f.notes)
	}
}

func TestLongASteadyLoadComesToRest(t *testing.T) { restUnderSteadyLoads(t, 600) }

var weekSeed = flag.Uint64("week-seed", 0, "the seed of the load in TestLongAWeekOf50Nodes")

// TestLongAWeekOf50Nodes simulates nodes with two cores, and 500 GiB in 1,024 shards. Links flap for one hour in six. Time
// passes in steps of a minute, or of 10 seconds while a node is above 90 %. Reports have no delay, and copies take no
// processor time. The limits are meant for seed 0: with seeds 0 to 11, nodes are overloaded for 13 to 73 minutes.
func TestLongAWeekOf50Nodes(t *testing.T) {
	// These are the results of release 0.6.0 with seed 0.
	before := tally{movedBytes: 14_867 * gb, transfers: 3_219, nodeOverload: 33*time.Minute + 10*time.Second, groupOverload: 15*time.Hour + 44*time.Minute}
	after := simulateWorkdays(t, *weekSeed, 50 /* nodes */, 7*oneDay)
	compareWorkdays(t, before, after)
	if after.transfers > before.transfers/2 {
		t.Error("more than half as many leaders have changed")
	}
	// That release prevented some overloads of groups by chance, because it moved shards before any limit was near.
	if after.groupOverload > before.groupOverload*5/4 {
		t.Error("groups were overloaded for much longer")
	}
}
