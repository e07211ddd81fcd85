package planner

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

// checkGroups settles the cluster, and checks that it has the wanted number of groups, each with a
// shard.
func (f *fleet) checkGroups(when string, want int) {
	f.t.Helper()
	f.settle()
	if groups, used := len(f.state.DataGroups()), len(f.state.ShardCounts()); groups != want || used != want {
		f.t.Fatalf("%s: %d of %d groups have shards, want %d; %+v", when, used, groups, want, f.notes)
	}
}

// checkAdvice settles the cluster, and checks whether some advice of the planner contains text.
func (f *fleet) checkAdvice(text string, wantPresent bool) {
	f.t.Helper()
	f.settle()
	if slices.ContainsFunc(f.notes.Advice, func(a string) bool { return strings.Contains(a, text) }) != wantPresent {
		f.t.Errorf("the advice is %q; want it to contain %q: %v", f.notes.Advice, text, wantPresent)
	}
}

// Each shard gets its own group once the data needs more groups than half the number of shards. The groups are merged
// again once the data needs fewer groups than a quarter of the number of shards, and clients would gain by it.
func TestEachShardGetsAGroupAndBack(t *testing.T) {
	f := newBusyFleet(t, topologytest.AutoGroups(64), 32*bytesPerGroup, machines(6, "abc", 2 /* cores */, 4000*gb))
	f.checkGroups("at half of the shards", 12)
	f.resize(33 * bytesPerGroup)
	if copies := f.settleAndCountCopies(); copies > 3*(64-12)/64.0 {
		t.Errorf("the data was copied %.2f times, want each shard copied at most once to each replica", copies)
	}
	f.checkGroups("beyond half", 64)
	f.checkEven("beyond half")
	f.distort = func(o *topology.Observed) {
		for i := range o.Groups {
			o.Groups[i].Size = topology.GroupSize{}
		}
	}
	f.checkGroups("without sizes", 64)
	f.distort = func(*topology.Observed) {}
	for i := range f.reads {
		f.reads[i] = 0.05
	}
	f.resize(16 * bytesPerGroup)
	f.run(time.Hour)
	f.checkGroups("at a quarter", 64)
	f.resize(15 * bytesPerGroup)
	f.run(time.Hour)
	f.checkGroups("below a quarter", 12)
}

func TestALostZoneKeepsShardsSeparate(t *testing.T) {
	f := newFleet(t, topologytest.AutoGroups(64), gb, machines(9, "abc", 32 /* cores */, 100*gb))
	for i := range f.observed.Nodes {
		f.observed.Nodes[i].Cores = 16
	}
	f.silence(time.Hour, inZone("c"))
	f.checkGroups("without zone c", 64)
}

func TestFullDisksDelayTheSeparation(t *testing.T) {
	f := newFleet(t, topologytest.AutoGroups(64), 500*gb, machines(6, "abc", 2 /* cores */, 350*gb))
	f.resize(570 * gb)
	f.checkGroups("at 81 %", 12)
	f.checkAdvice("too full", true /* wantPresent */)
	f.resize(520 * gb)
	f.checkGroups("at 74 %", 64)
	f.checkDisks("afterwards")
}

func TestUnequalAndPinnedShardsAreSeparated(t *testing.T) {
	f := newFleet(t, topologytest.AutoGroups(64), 100*gb, machines(7, "abc", 2 /* cores */, 4000*gb))
	to := f.state.Shards[1].Group
	f.mustOrder(topology.OrderMove{Shard: 0, To: to})
	for i := range f.shardBytes {
		f.shardBytes[i] = gb << (i % 7)
	}
	f.checkGroups("afterwards", 64)
	if group := f.state.Shards[0].Group; group != to {
		t.Errorf("the pinned shard has gone from group %d to group %d", to, group)
	}
}

func TestAdviceOnLargeGroups(t *testing.T) {
	f := newFleet(t, topologytest.AutoGroups(16), 32*bytesPerGroup, machines(4, "abcd", 2 /* cores */, 4000*gb))
	f.checkGroups("with much data", 16)
	f.checkAdvice("standby", false /* wantPresent */)
	f.resize(33 * bytesPerGroup)
	f.checkAdvice("standby", true /* wantPresent */)
}
