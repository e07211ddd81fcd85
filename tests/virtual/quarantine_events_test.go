package virtual

import (
	"fmt"
	"slices"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// servedEvents returns the events of orders that have ended a quarantine.
func (m differingMove) servedEvents() []*flotillav1.Event {
	list, _ := m.ClusterClient(0).ListEvents(m.t.Context(), new(flotillav1.ListEventsRequest))
	return slices.DeleteFunc(list.GetEvents(), func(e *flotillav1.Event) bool { return e.Kind != "serve-shard" })
}

func (m differingMove) wantOneServedEvent() {
	m.t.Helper()
	events := m.servedEvents()
	if len(events) != 1 {
		m.t.Fatalf("got the events %v, want one", events)
	}
	if e := events[0]; e.Subject != fmt.Sprint("shard ", m.shard) || !e.ByPerson || e.User != "default" || e.Host == "" {
		m.t.Errorf("got the event %v, want the shard, the user and its host", e)
	}
}

func TestServingAShardLeavesOneEvent(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		m := beforeDifferingMove(t, nodes, true /* toHigher */)
		m.serve(0)
		m.moveAndTamper()
		if events := m.servedEvents(); len(events) > 0 {
			t.Errorf("an order that has changed nothing has left %v", events)
		}
		leader := m.Leader(uint64(raft.ConfigGroup))
		for i := range 3 {
			m.serve((leader + 1 + i) % 3)
			m.wantOneServedEvent()
		}
	})
}

// TestAShardIsServedWhileTheConfigGroupIsDown kills two nodes, of which only one has replicas of the other groups.
func TestAShardIsServedWhileTheConfigGroupIsDown(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		m := withDifferingMove(t, nodes, true /* toHigher */)
		move := &flotillav1.MoveReplica{Group: uint64(raft.ConfigGroup), FromNode: m.ID(1), ToNode: m.ID(m.addNode())}
		m.change(&flotillav1.ChangeClusterRequest{Change: &flotillav1.ChangeClusterRequest_MoveReplica{MoveReplica: move}})
		wait.For(t, "the move of the replica", func() bool { return m.replicaOf(1, move.Group).Replica == 0 })
		m.Kill(2)
		m.Kill(3)
		wait.NoError(t, func() error { return errorOnly(m.Client().Put(t.Context(), m.neighbour, nil)) })
		m.serve(1)
		m.wantValue(wrongKey, "tampered")
		time.Sleep(20 * time.Second)
		m.Start(3)
		wait.For(t, "the event", func() bool { return len(m.servedEvents()) > 0 })
		m.wantOneServedEvent()
	})
}

func (m differingMove) addNode() int {
	node := m.AddNode()
	m.Start(node)
	m.WaitReady(node)
	return node
}

func (m differingMove) change(order *flotillav1.ChangeClusterRequest) {
	m.t.Helper()
	wait.NoError(m.t, func() error { return errorOnly(m.ClusterClient(0).ChangeCluster(m.t.Context(), order)) })
}
