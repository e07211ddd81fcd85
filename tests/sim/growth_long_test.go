//go:build long

package sim

import (
	"flag"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

var nodesFlag = flag.Int("nodes", 24, "the number of nodes to which TestLongALargeCluster grows")

func TestLongGroupsComeAndGoWhileNodesCrash(t *testing.T) {
	for seed := range uint64(20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { growAndShrink(t, *firstFlag+seed) })
	}
}

func TestLongAGrowthIsTakenBackWhileNodesCrash(t *testing.T) {
	for seed := range uint64(20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { growAndTakeBack(t, *firstFlag+seed) })
	}
}

// TestLongALargeCluster adds and loses nodes with unequal disks, grows the data, takes a zone down and
// overloads a shard. After each change the cluster must stabilize, keep free space on every disk, and tolerate
// the loss of any zone.
func TestLongALargeCluster(t *testing.T) {
	shards := 256
	for shards < 8**nodesFlag {
		shards *= 2
	}
	g := newGrowth(t, *firstFlag, shards)
	g.nextDiskBytes = func() uint64 { return 16 * gib << g.rng.IntN(3) }
	for _, n := range g.nodes {
		g.hardware.diskBytes[n] = 64 * gib
	}
	fillDisks := func(percent uint64) {
		totalBytes, zoneBytes := uint64(0), make(map[string]uint64)
		for _, n := range g.upNodes() {
			totalBytes += g.hardware.diskBytes[n]
			zoneBytes[n.zone()] += g.hardware.diskBytes[n]
		}
		// The disks are random, and the smallest zone must also have room for a copy of all data.
		copyBytesMax := slices.Min(slices.Collect(maps.Values(zoneBytes))) * 70 / 100
		g.hardware.shardBytes = min(totalBytes*percent/100/3, copyBytesMax) / uint64(shards)
	}
	g.hardware.baseLoad = 100
	g.join(*nodesFlag/4 + g.rng.IntN(*nodesFlag/4))
	g.waitStable("nodes have joined")
	fillDisks(40)
	g.join(*nodesFlag - len(g.nodes))
	g.waitStable("more nodes have joined")

	fillDisks(55)
	lost := g.anyUp()
	g.lose(lost)
	// A group that loses a second voter before its repair has no majority.
	g.waitUntil("the node's replicas are replaced", func() bool {
		for _, group := range g.state().Groups {
			if slices.ContainsFunc(group.Members, func(m shardmap.Member) bool { return m.Node == lost.id }) {
				return false
			}
		}
		return true
	})
	g.lose(g.anyUp())
	g.join(2)
	fillDisks(55) // A zone may have become smaller.
	g.waitStable("the data has grown and two nodes were replaced")

	g.withoutZone("b", 2*g.profile.replaceAfter)
	g.waitStable("a zone was away")

	g.saturate(shardmap.ShardID(g.rng.IntN(shards)))
	g.hardware.loads = nil
	g.waitStable("a shard was hot")
	g.finish()
}
