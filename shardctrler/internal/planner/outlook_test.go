package planner

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topologytest"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// newBalancedFleet returns six nodes in three zones, with 60 GiB of data.
func newBalancedFleet(t *testing.T) *fleet {
	return newFleet(t, topologytest.AutoGroups(256), 60*gb, machines(6, "abc", 4, 200*gb))
}

func (f *fleet) outlook() Outlook { return LookAhead(f.state, f.plannerInput()) }

// checkObstacle checks that the outlook has an obstacle with the given kind and cause, whose text contains the given one.
func (f *fleet) checkObstacle(kind ObstacleKind, cause, text string) {
	f.t.Helper()
	outlook := f.outlook()
	if !slices.ContainsFunc(outlook.Obstacles, func(o Obstacle) bool { return o.Kind == kind && o.Cause == cause && strings.Contains(o.Text, text) }) {
		f.t.Errorf("the obstacles are %+v, want one of kind %d with the cause %q and the text %q", outlook.Obstacles, kind, cause, text)
	}
}

func (f *fleet) checkBalanced() {
	f.t.Helper()
	if outlook := f.outlook(); !outlook.IsBalanced() {
		f.t.Errorf("the obstacles are %+v, want none", outlook.Obstacles)
	}
}

// TestOutlookSeesWorkBehindAnEmptyPlan covers the cases in which the planner is idle now, but will not stay so.
func TestOutlookSeesWorkBehindAnEmptyPlan(t *testing.T) {
	tests := map[string]struct {
		change      func(*fleet)
		distort     func(*topology.Observed)
		kind        ObstacleKind
		cause, text string
	}{
		"a new node has not reported": {
			change:  func(f *fleet) { f.join(machine{"a", 4, 200 * gb}) },
			distort: func(o *topology.Observed) { o.Nodes[6].Cores = 0 },
			cause:   "reports", text: "node 7",
		},
		"nodes have just joined": {
			change:  func(f *fleet) { f.join(machines(6, "abc", 4, 200*gb)...) },
			distort: func(o *topology.Observed) { o.Steady = joinWait / 4 },
			cause:   "join-wait", text: "waits 1s in case more nodes join or leave (next: 12 nodes",
		},
		"the leader of the config group is new": {
			distort: func(o *topology.Observed) { o.Groups = o.Groups[:1] },
			cause:   "leaders", text: "groups ",
		},
		"the load of a group is unknown": {
			distort: func(o *topology.Observed) { o.Groups[1].Measured = 0 },
			cause:   "loads", text: "group ",
		},
		"a group is too large, and a shard has just moved": {
			change: func(f *fleet) {
				for _, shard := range f.state.ShardsOf(f.state.Shards[0].Group)[:8] {
					f.shardBytes[shard] *= 4
				}
			},
			distort: func(o *topology.Observed) { o.Quiet = 10 * time.Second },
			cause:   "load-wait", text: "up to 20s",
		},
		"a new leader is not the preferred one": {
			distort: func(o *topology.Observed) {
				g := &o.Groups[1]
				other := slices.IndexFunc(g.Members, func(m topology.ObservedMember) bool { return m.Node != g.Leader })
				g.Leader, g.Hold = g.Members[other].Node, true
			},
			cause: "settling", text: "is preferred",
		},
		"the preferred leader has a full disk": {
			distort: func(o *topology.Observed) {
				g := &o.Groups[1]
				for i := range o.Nodes {
					n := &o.Nodes[i]
					n.Disk, n.Ready = topology.Disk{Free: 1 << 20, Reserve: 1 << 30, Total: 1 << 40}, n.ID != g.Leader
				}
				other := slices.IndexFunc(g.Members, func(m topology.ObservedMember) bool { return m.Node != g.Leader })
				g.Leader = g.Members[other].Node
			},
			kind: ObstacleBlocked, cause: "full-disk", text: "cannot lead without more free disk space",
		},
		"a node is down": {
			change: func(f *fleet) { f.silence(time.Minute, isNode(6)) },
			kind:   ObstacleBlocked, cause: "down", text: "node 6",
		},
		"a node is lost, and its replicas fit nowhere": {
			change: func(f *fleet) {
				f.silence(time.Hour, isNode(6))
				for i := range f.observed.Nodes {
					f.observed.Nodes[i].Disk.Free = uint64(f.storedBytes()[f.observed.Nodes[i].ID]) + gb
				}
			},
			kind: ObstacleBlocked, cause: fmt.Sprint("wait-", int(WaitsForDisk)), text: "free disk space",
		},
	}
	for name, test := range tests {
		t.Run(name, func(t *testing.T) {
			f := newBalancedFleet(t)
			f.checkBalanced()
			if test.change != nil {
				test.change(f)
			}
			if test.distort != nil {
				f.distort = test.distort
			}
			f.settle()
			f.checkObstacle(test.kind, test.cause, test.text)
		})
	}
}

// TestOutlookDoesNotWaitForTimersWithoutWork checks that a balanced cluster is so at once after a change of leaders.
func TestOutlookDoesNotWaitForTimersWithoutWork(t *testing.T) {
	f := newBalancedFleet(t)
	f.distort = func(o *topology.Observed) {
		o.Steady, o.Quiet = 0, 0
		for i := range o.Groups {
			o.Groups[i].Hold, o.Groups[i].Measured = true, time.Second
		}
	}
	f.checkBalanced()
}

// TestOutlookIsBalancedExactlyAtTheEnd follows growth, a drain and the loss of a node plan by plan.
func TestOutlookIsBalancedExactlyAtTheEnd(t *testing.T) {
	f := newBalancedFleet(t)
	changes := []func(){
		func() { f.join(machines(4, "abc", 4, 200*gb)...) },
		func() { f.mustOrder(topology.DrainNode{Node: 2}) },
		func() { f.silence(time.Hour, isNode(7)) },
	}
	for i, change := range changes {
		change()
		for hasWorked := true; hasWorked; {
			outlook := f.outlook()
			if hasWorked = f.step(); hasWorked == outlook.IsBalanced() {
				t.Fatalf("change %d: the obstacles are %+v, and the planner has worked: %v", i, outlook.Obstacles, hasWorked)
			}
		}
	}
}

// TestOutlookOfHeldWork checks that a pause or a cancellation is an obstacle exactly if it holds work back.
func TestOutlookOfHeldWork(t *testing.T) {
	for cause, hold := range map[string]topology.Command{"pause": topology.PauseMoves{}, "cancellation": topology.CancelAllMoves{}} {
		for name, change := range map[string]func(*fleet){
			"growth":  func(f *fleet) { f.join(machines(3, "abc", 4, 200*gb)...) },
			"a drain": func(f *fleet) { f.mustOrder(topology.DrainNode{Node: 2}) },
		} {
			t.Run(cause+" of "+name, func(t *testing.T) {
				f := newBalancedFleet(t)
				f.mustOrder(hold)
				f.checkBalanced()
				change(f)
				f.mustOrder(hold)
				f.settle()
				f.checkObstacle(ObstacleHeld, cause, "flotilla move resume")
				f.mustOrder(topology.ResumeMoves{})
				f.settle()
				f.checkBalanced()
			})
		}
	}
}

func TestOutlookWaitsForADownNodeThatHasOnlyAConfigReplica(t *testing.T) {
	initCmd := fixedGroups(1)
	initCmd.Level = protocol.Highest
	f := newFleet(t, initCmd, gb, machines(6, "abc", 4, 200*gb))
	config, data := f.state.Groups[0], f.state.Groups[1]
	i := slices.IndexFunc(config.Members, func(m shardmap.Member) bool { return !data.HasMember(m.Node) })
	f.silence(time.Minute, isNode(config.Members[i].Node))
	f.settle()
	f.checkObstacle(ObstacleBlocked, "down", fmt.Sprint("node ", config.Members[i].Node))
}

func TestAForecastLooksPastAPause(t *testing.T) {
	f := newBalancedFleet(t)
	f.mustOrder(topology.PauseMoves{})
	forecast, err := Predict(t.Context().Err, f.state, f.observe(), WhatIf{Command: topology.DrainNode{Node: 2}})
	if err != nil || len(forecast.Replicas) < 2 || !f.state.Holds.Pause.IsOn() {
		t.Errorf("the forecast has the replicas %+v and the error %v, want the copies of the drain, and the pause untouched", forecast.Replicas, err)
	}
}

func TestOutlookOfWorkUnderWay(t *testing.T) {
	f := newBalancedFleet(t)
	f.mustOrder(topology.OrderMove{Shard: 0, To: f.state.Shards[1].Group})
	f.checkObstacle(ObstacleBusy, "copies", "1 running")
	if LookAhead(new(topology.State), topology.Observed{}).IsBalanced() {
		t.Error("a cluster without groups is balanced")
	}
}
