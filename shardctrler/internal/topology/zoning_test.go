package topology

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
)

// inZones returns a machine for each letter. A dash stands for no zone.
func inZones(zones string) []machine {
	all := machines(len(zones), zones, 2, 100*gb)
	for i := range all {
		if all[i].zone == "-" {
			all[i].zone = ""
		}
	}
	return all
}

func (f *fleet) setZone(id raft.NodeID, zone string) {
	n, _ := f.state.node(id)
	n.Zone = zone
	f.must(Register{Registration: n.Registration, Highest: f.state.Level})
	f.now.ZonesArriving = f.state.ZonesArriving(time.UnixMilli(f.state.Time))
}

// One node has no zone. Whichever zone it is really in, each group survives the loss of any zone.
func TestAForgottenZone(t *testing.T) {
	for _, zones := range []string{"abc-", "-abc", "abcab-", "ab-cabc", "abca-"} {
		for _, actualZone := range []string{"a", "b", "c"} {
			f := newFleet(t, auto(128), gb, inZones(zones))
			f.setZone(raft.NodeID(1+slices.Index([]byte(zones), '-')), actualZone)
			f.checkZones(zones + ", really in " + actualZone)
		}
	}
}

func TestANodeWithoutAZoneIsASpare(t *testing.T) {
	f := newFleet(t, fixed(4), gb, inZones("abc"))
	f.join(inZones("-")...)
	if copies := f.copies(); copies != 0 {
		t.Errorf("the data was copied %.2f times", copies)
	}
	f.silence(time.Hour, inZone("c"))
	if copies := f.copies(); copies != 1 {
		t.Errorf("for a lost node, the data was copied %.2f times", copies)
	}
}

// No data moves until the last node has its zone.
func TestZonesArriveByARollingRestart(t *testing.T) {
	for _, zones := range []string{"abcabcabc", "aaabbbccc"} {
		for balancing := range uint64(2) {
			f := newFleet(t, auto(256), gb, inZones("---------"))
			f.must(Set{Name: SettingBalancing, Number: balancing})
			for i, zone := range zones {
				if copies, voters := f.copies(), len(f.state.Groups[0].Members); copies != 0 || voters != 5 {
					t.Fatalf("with the zones %s, the data was copied %.2f times, and the config group has %d voters", zones[:i], copies, voters)
				}
				f.setZone(raft.NodeID(i+1), string(zone))
			}
			f.settle()
			f.checkZones(zones)
		}
	}
}

// weakGroups counts the groups that would lose their majority with the nodes of one named zone.
func (f *fleet) weakGroups() (n int) {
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
		f := newFleet(t, fixed(12), gb, inZones(strings.Repeat("-", len(zones)+1)))
		for i, zone := range zones {
			f.setZone(raft.NodeID(i+1), string(zone))
		}
		if copies := f.copies(); copies != 0 || f.weakGroups() == 0 {
			t.Fatalf("%s: while zones arrive, got %.2f copies and %d weak groups, want no copy and some weak groups", zones, copies, f.weakGroups())
		}
		f.now.ZonesArriving = f.state.ZonesArriving(time.UnixMilli(f.state.Time).Add(zonePauseMax))
		f.settle()
		if weak := f.weakGroups(); weak > 0 {
			t.Errorf("%s: got %d weak groups after the pause, want 0", zones, weak)
		}
	}
}

func TestOnlyAFirstZoneCountsAsArriving(t *testing.T) {
	f := newFleet(t, fixed(4), gb, inZones("abc-"))
	for _, zone := range []string{"d", ""} {
		if f.setZone(1, zone); f.now.ZonesArriving {
			t.Errorf("zones count as arriving after a node has changed its zone to %q", zone)
		}
	}
}

func TestMixedZonesComeToRest(t *testing.T) { mixZones(t, 10) }

// mixZones lets nodes join, fail and change their zones. The fleet checks that planning converges.
func mixZones(t *testing.T, seeds uint64) {
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 7))
			kinds := inZones("--abcde"[random.IntN(2) : 3+random.IntN(5)])
			draw := func() machine { return kinds[random.IntN(len(kinds))] }
			initCmd := auto(16 << random.IntN(3))
			initCmd.Replicas = 3 + 2*random.Uint64N(2)
			f := newFleet(t, initCmd, gb, []machine{draw(), draw(), draw(), draw(), draw()})
			for range 15 {
				switch id := raft.NodeID(1 + random.IntN(len(f.state.Nodes))); random.IntN(3) {
				case 0:
					f.join(draw())
				case 1:
					f.setZone(id, draw().zone)
				default:
					f.now.ZonesArriving = false
					f.restart(id, time.Hour)
				}
				f.settle()
			}
		})
	}
}
