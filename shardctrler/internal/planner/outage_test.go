package planner

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
)

// newUnevenFleet returns five nodes in the zones a, a, b, b and c, all of which vote in the config group.
func newUnevenFleet(t *testing.T) *fleet {
	return newFleet(t, topology.Init{Shards: 16, Replicas: 3, Groups: 4}, gb, machines(5, "aabbc", 2 /* cores */, 100*gb))
}

func TestALostZoneIsRepairedLate(t *testing.T) {
	f := newUnevenFleet(t)
	f.silence(time.Hour-time.Second, inZone("b"))
	if copies := f.settleAndCountCopies(); copies > 0 {
		t.Errorf("the data is copied %.1f times within the hour", copies)
	}
	f.silence(time.Hour, inZone("b"))
	f.settle()
	for _, g := range f.state.DataGroups() {
		if got := nodesOf(g.Members); !slices.Equal(got, []raft.NodeID{1, 2, 5}) {
			t.Errorf("group %d is on the nodes %v", g.ID, got)
		}
	}
	f.silence(0, inZone("b"))
	f.settle()
	f.checkZones("after the zone has returned")
}

func TestAZoneThatReturnsDuringTheCopiesKeepsItsReplicas(t *testing.T) {
	f := newUnevenFleet(t)
	f.silence(time.Minute, inZone("b"))
	f.settle()
	f.silence(time.Hour, inZone("b"))
	f.step()
	if copies := Queue(f.state, f.observe()); len(copies) != 4 || !copies[0].Started {
		t.Fatalf("the queue is %+v, want four repairs", copies)
	}
	f.silence(0, inZone("b"))
	for f.step() {
		for _, g := range f.state.DataGroups() {
			if !g.HasMember(3) && !g.HasMember(4) {
				t.Fatalf("group %d has left zone b: %s", g.ID, topology.MembersText(g.Members))
			}
		}
	}
	f.checkZones("after the zone has returned")
}

func TestOperatorsAreToldWhenALateRepairBegins(t *testing.T) {
	f := newUnevenFleet(t)
	f.silence(10*time.Minute, inZone("b"))
	f.settle()
	absence := f.state.Absences()[0]
	if got := absence.ReplacedAt - absence.Since; got != time.Hour.Milliseconds() {
		t.Fatalf("node %d is replaced after %d ms, want an hour", absence.Node, got)
	}
	i := slices.IndexFunc(f.state.DataGroups(), func(g topology.Group) bool { return g.HasMember(3) })
	node, _ := ExplainNode(f.state, f.observe(), 3)
	group, _ := ExplainGroup(f.state, f.observe(), f.state.DataGroups()[i].ID)
	forecast, _ := Predict(func() error { return nil }, f.state, f.observe(), WhatIf{})
	for name, told := range map[string]any{"node": node, "group": group, "forecast": forecast.Waits, "outlook": LookAhead(f.state, f.observe()).Obstacles} {
		if want := "begins at " + topology.TimeText(absence.ReplacedAt/1000*1000); !strings.Contains(fmt.Sprint(told), want) {
			t.Errorf("the %s lacks %q: %v", name, want, told)
		}
	}
}

func TestForecastOfALargeOutage(t *testing.T) {
	f := newUnevenFleet(t)
	for _, test := range []struct {
		lose       []raft.NodeID
		firstWait  string
		isRepaired bool
	}{
		{[]raft.NodeID{3}, "", true},
		{[]raft.NodeID{3, 4}, "more than a third of the nodes would be down, so repairs would begin only after 1h0m0s", true},
		{[]raft.NodeID{1, 3, 4}, "the config group would have no majority", false},
	} {
		forecast, err := Predict(func() error { return nil }, f.state, f.observe(), WhatIf{Lose: test.lose})
		waits := strings.Join(forecast.Waits, "; ")
		if err != nil || (len(forecast.Replicas) > 0) != test.isRepaired || !strings.HasPrefix(waits, test.firstWait) || (waits == "") != (test.firstWait == "") {
			t.Errorf("losing %v changes %v, with the waits %q and the error %v", test.lose, forecast.Replicas, waits, err)
		}
	}
}

// When its maintenance ends, a node that is still down may turn a single failure into a large outage.
func TestTheEndOfAMaintenanceMayDelayARepair(t *testing.T) {
	f := newUnevenFleet(t)
	f.mustOrder(topology.MaintainNode{Node: 3, For: 10 * time.Minute})
	f.silence(time.Minute, inZone("b"))
	f.settle()
	var waits []time.Duration
	for _, a := range f.state.Absences() {
		waits = append(waits, time.Duration(a.ReplacedAt-a.Since)*time.Millisecond)
	}
	if want := []time.Duration{time.Hour, 5 * time.Minute}; !slices.Equal(waits, want) {
		t.Errorf("the nodes are replaced after %v, want %v", waits, want)
	}
}

func TestTheLongestReplaceAfterDoesNotOverflow(t *testing.T) {
	p := topology.Policy{ReplaceAfter: uint64((100 * 365 * 24 * time.Hour).Milliseconds())}
	if got := p.OutageWait(); got < topology.ReplaceAfter(p) {
		t.Errorf("the wait is %v", got)
	}
}
