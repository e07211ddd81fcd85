package planner

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
)

// machinesInZones returns a machine for each letter. A dash stands for no zone.
func machinesInZones(zones string) []machine {
	all := machines(len(zones), zones, 2 /* cores */, 100*gb)
	for i := range all {
		if all[i].zone == "-" {
			all[i].zone = ""
		}
	}
	return all
}

func (f *fleet) setZone(id raft.NodeID, zone string) {
	n, _ := f.state.Node(id)
	n.Zone = zone
	f.mustOrder(topology.Register{Registration: n.Registration, Highest: f.state.Level})
	f.observed.ZonesArriving = f.state.ZonesArriving(time.UnixMilli(f.state.Time))
}

// One node has no zone. Whichever zone it is really in, each group survives the loss of any zone.
func TestAForgottenZone(t *testing.T) {
	for _, zones := range []string{"abc-", "-abc", "abcab-", "ab-cabc", "abca-"} {
		for _, actualZone := range []string{"a", "b", "c"} {
			f := newFleet(t, topologytest.AutoGroups(128), gb, machinesInZones(zones))
			f.setZone(raft.NodeID(1+slices.Index([]byte(zones), '-')), actualZone)
			f.checkZones(zones + ", really in " + actualZone)
		}
	}
}

func TestANodeWithoutAZoneIsASpare(t *testing.T) {
	f := newFleet(t, fixedGroups(4), gb, machinesInZones("abc"))
	f.join(machinesInZones("-")...)
	if copies := f.settleAndCountCopies(); copies != 0 {
		t.Errorf("after a node without a zone has joined, the data was copied %.2f times, want 0", copies)
	}
	f.silence(time.Hour, inZone("c"))
	if copies := f.settleAndCountCopies(); copies != 1 {
		t.Errorf("for a lost node, the data was copied %.2f times", copies)
	}
}

// No data moves until the last node has its zone.
func TestZonesArriveByARollingRestart(t *testing.T) {
	for _, zones := range []string{"abcabcabc", "aaabbbccc"} {
		for balancing := range uint64(2) {
			f := newFleet(t, topologytest.AutoGroups(256), gb, machinesInZones("---------"))
			f.mustOrder(topology.Set{Name: topology.SettingBalancing, Number: balancing})
			for i, zone := range zones {
				if copies, voters := f.settleAndCountCopies(), len(f.state.Groups[0].Members); copies != 0 || voters != 5 {
					t.Fatalf("with the zones %s, the data was copied %.2f times, and the config group has %d voters", zones[:i], copies, voters)
				}
				f.setZone(raft.NodeID(i+1), string(zone))
			}
			f.settle()
			f.checkZones(zones)
		}
	}
}

// countWeakGroups counts the groups that would lose their majority with the nodes of one named zone.
func (f *fleet) countWeakGroups() (n int) {
	p := newPlanner(f.state, f.observe())
	for _, g := range f.observe().Groups {
		if p.hasWeakZone(g.Members) {
			n++
		}
	}
	return n
}

// TestWeakZonesAreRepairedIfANodeIsForgotten introduces zones by a rolling restart that leaves out the last node.
func TestWeakZonesAreRepairedIfANodeIsForgotten(t *testing.T) {
	for _, zones := range []string{"aaabbbcc", "aaaabc", "aabc"} {
		f := newFleet(t, fixedGroups(12), gb, machinesInZones(strings.Repeat("-", len(zones)+1)))
		for i, zone := range zones {
			f.setZone(raft.NodeID(i+1), string(zone))
		}
		if copies := f.settleAndCountCopies(); copies != 0 || f.countWeakGroups() == 0 {
			t.Fatalf("%s: while zones arrive, got %.2f copies and %d weak groups, want no copy and some weak groups", zones, copies, f.countWeakGroups())
		}
		f.observed.ZonesArriving = f.state.ZonesArriving(time.UnixMilli(f.state.Time).Add(topology.ZonePauseMax))
		f.settle()
		if weak := f.countWeakGroups(); weak > 0 {
			t.Errorf("%s: got %d weak groups after the pause, want 0", zones, weak)
		}
	}
}

func TestOnlyAFirstZoneCountsAsArriving(t *testing.T) {
	f := newFleet(t, fixedGroups(4), gb, machinesInZones("abc-"))
	for _, zone := range []string{"d", ""} {
		if f.setZone(1, zone); f.observed.ZonesArriving {
			t.Errorf("zones count as arriving after a node has changed its zone to %q", zone)
		}
	}
}

func TestMixedZonesComeToRest(t *testing.T) { mixZones(t, 10 /* seeds */) }

// mixZones lets nodes join, fail and change their zones. The fleet checks that planning converges.
func mixZones(t *testing.T, seeds uint64) {
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 7))
			kinds := machinesInZones("--abcde"[random.IntN(2) : 3+random.IntN(5)])
			draw := func() machine { return kinds[random.IntN(len(kinds))] }
			initCmd := topologytest.AutoGroups(16 << random.IntN(3))
			initCmd.Replicas = 3 + 2*random.Uint64N(2)
			f := newFleet(t, initCmd, gb, []machine{draw(), draw(), draw(), draw(), draw()})
			for range 15 {
				switch id := raft.NodeID(1 + random.IntN(len(f.state.Nodes))); random.IntN(3) {
				case 0:
					f.join(draw())
				case 1:
					f.setZone(id, draw().zone)
				default:
					f.observed.ZonesArriving = false
					f.restart(id, time.Hour)
				}
				f.settle()
			}
		})
	}
}

// A learner that is ready before the others of its group must replace the voter of its own zone.
func TestStaggeredDrainsWeakenNoZone(t *testing.T) {
	for seed := range uint64(30) {
		random := rand.New(rand.NewPCG(seed, 0))
		f := newFleet(t, topologytest.AutoGroups(64), gb, machines(3, "abc", 2 /* cores */, 100*gb))
		f.join(machines(6+random.IntN(4), "abc", 2 /* cores */, 100*gb)[3:]...)
		f.settle()
		step := func() (isBusy bool) {
			isBusy = f.step()
			view := newPlanner(f.state, f.observe())
			for _, g := range view.observed.Groups {
				if voters, _ := splitMembers(g.Members); view.hasWeakZone(voters) {
					t.Fatalf("seed %d: one zone has half the voters of group %d: %v", seed, g.ID, voters)
				}
			}
			return isBusy
		}
		for _, i := range random.Perm(len(f.state.Nodes) - 3) {
			f.mustOrder(topology.DrainNode{Node: raft.NodeID(4 + i)})
			for range random.IntN(3) {
				step()
			}
		}
		for step() {
		}
	}
}
