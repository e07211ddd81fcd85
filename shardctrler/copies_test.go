package shardctrler

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/planner"
	"github.com/flotilla-kv/flotilla/shardctrler/internal/topology"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestACopyIsListedOnce gives the list a forecast that overlaps the queue, and that is older than the state.
func TestACopyIsListedOnce(t *testing.T) {
	s := &topology.State{Shards: []shardmap.Assignment{{Group: 2}, {Group: 2}, {Group: 3}, {Group: 2}},
		Nodes:  []topology.Node{{ID: 4, Registration: topology.Registration{Name: "d"}}},
		Groups: []topology.Group{{ID: 2, Members: []shardmap.Member{{Replica: 7, Node: 4, Learner: true}}}, {ID: 3}, {ID: 4}}}
	outlook := planner.Outlook{Copies: []planner.Copy{
		{Kind: planner.ReplicaCopy, Urgency: planner.UrgencyRepair, Group: 3, Wait: planner.WaitsForDisk, WaitNode: 4},
		{Kind: planner.ShardCopy, Urgency: planner.UrgencyOrder, Shard: 0, From: 2, Group: 3, Move: 9},
		{Kind: planner.ReplicaCopy, Urgency: planner.UrgencyDrain, Group: 2, Replica: 7, Node: 4},
	}}
	var forecast planner.Forecast
	for shard := range shardmap.ShardID(4) {
		forecast.Shards = append(forecast.Shards, planner.ShardChange{Shard: shard, From: 2, To: 3})
	}
	for group := raft.GroupID(2); group <= 5; group++ {
		forecast.Replicas = append(forecast.Replicas, planner.ReplicaChange{Group: group, After: []raft.NodeID{4}, Created: group == 5})
	}
	list := newCopyList(s, 2 /* limit */)
	list.addOutlook(outlook, map[raft.ReplicaKey]snapshotReport{{Group: 2, Replica: 7}: {received: 100}})
	list.addForecast(forecast)

	var got []string
	for _, c := range list.response.Copies {
		got = append(got, fmt.Sprintf("%v %s: shard %d, group %d, node %q, %d bytes; %s", c.Stage, c.Urgency, c.GetShard(), c.Group, c.NodeName, c.BytesDone, c.WaitingFor))
	}
	want := []string{
		`STAGE_RUNNING order: shard 0, group 3, node "", 0 bytes; `,
		`STAGE_RUNNING drain: shard 0, group 2, node "d", 100 bytes; `,
		`STAGE_WAITING repair: shard 0, group 3, node "", 0 bytes; free disk space on node 4 (d)`,
		`STAGE_FORECAST : shard 0, group 4, node "d", 0 bytes; `,
		`STAGE_FORECAST : shard 1, group 3, node "", 0 bytes; `,
	}
	if !slices.Equal(got, want) {
		t.Errorf("the copies are\n%q, want\n%q", got, want)
	}
	r := list.response
	if r.Shards.Forecast != 2 || r.Replicas.Forecast != 1 || !maps.Equal(r.ExpectedReplicas, map[uint64]uint64{4: 2}) {
		t.Errorf("the counts are %v and %v, and the expected replicas %v; want them to include what the limit has cut", r.Shards, r.Replicas, r.ExpectedReplicas)
	}
}

func TestAForecastIsShared(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f, s := newForecaster(), new(topology.State)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for range 2 {
			if _, isPending := f.get(ctx, s, topology.Observed{}); !isPending {
				t.Fatal("a forecast that nobody has made is not pending")
			}
		}
		go f.run(t.Context())
		if _, isPending := f.get(t.Context(), s, topology.Observed{}); isPending {
			t.Fatal("the forecast is still pending")
		}
		if f.requestIfDue(forecastRequest{state: s}) != nil {
			t.Error("the same state needs a new forecast at once")
		}
		if f.requestIfDue(forecastRequest{state: new(topology.State)}) == nil {
			t.Error("another state needs no new forecast")
		}
	})
}

// TestNothingMovesAfterBalance grows a cluster whose moves keep the nodes busy. A second wave of moves evens out the groups.
func TestNothingMovesAfterBalance(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		f := newFakeCluster(t)
		defer f.close()
		f.isLoaded = true
		a := f.add("a", "")
		f.add("b", "")
		f.add("c", "")
		mustInit(t, a, &flotillav1.InitRequest{Shards: 256, Replicas: 3, Groups: 4, AutoGroups: true})
		awaitBalance := func() {
			for began := time.Now(); ; time.Sleep(time.Second) {
				q, err := NewCopiesServer(a.controller()).ListCopies(t.Context(), &flotillav1.ListCopiesRequest{Confirm: true})
				if err == nil && q.Balanced {
					return
				}
				if time.Since(began) > 5*time.Minute {
					t.Fatalf("the cluster is not balanced: %v (error %v)", q.GetObstacles(), err)
				}
			}
		}
		waitSettled(t, f, 30*time.Second, 3 /* nodes */, 4 /* groups */, 256 /* shards */, 3 /* voters */)
		awaitBalance()
		time.Sleep(time.Minute)
		f.add("d", "")
		f.add("e", "")
		time.Sleep(5 * time.Second)
		awaitBalance()
		balanced := a.machine.State().Config()
		time.Sleep(2 * time.Minute)
		if config := a.machine.State().Config(); config.Num != balanced.Num {
			t.Errorf("shards have moved after the cluster was balanced: %s", config.Reason)
		}
	})
}
