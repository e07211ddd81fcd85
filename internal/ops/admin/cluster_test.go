package admin

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
)

// TestReplicasOn checks that a replica can only move to a node that is up and is not yet a voter of the same group.
func TestReplicasOn(t *testing.T) {
	// group returns the group with the given ID, and a voter on each of the nodes.
	group := func(id uint64, nodes ...uint64) *flotillav1.Group {
		g := &flotillav1.Group{Id: id}
		for _, n := range nodes {
			g.Members = append(g.Members, &flotillav1.GroupMember{NodeId: n})
		}
		return g
	}
	m := &flotillav1.ShardMap{
		Nodes:  []*flotillav1.Node{{Id: 1, State: "up"}, {Id: 2, State: "up"}, {Id: 3, State: "removed"}, {Id: 4, State: "down"}},
		Groups: []*flotillav1.Group{group(1, 1, 2, 3), group(2, 1, 2, 3), group(3, 1, 3, 4), group(4, 1, 2, 4)},
	}
	groups, stuck := ReplicasOn(m, 3)
	if !slices.Equal(groups, []uint64{1, 2, 3}) || !slices.Equal(stuck, []uint64{2}) {
		t.Errorf("got groups %v and stuck %v, want [1 2 3] and [2]", groups, stuck)
	}
	m.Nodes[3].State = "up"
	m.Groups[1].Members = append(m.Groups[1].Members, &flotillav1.GroupMember{NodeId: 4, Learner: true})
	if _, stuck := ReplicasOn(m, 3); len(stuck) > 0 {
		t.Errorf("groups %v are stuck while their replicas are being copied", stuck)
	}
}

// statusServer always responds with the same status.
type statusServer struct {
	flotillav1.UnimplementedClusterServer
	status *flotillav1.ClusterStatus
}

func (s statusServer) GetStatus(context.Context, *flotillav1.GetStatusRequest) (*flotillav1.ClusterStatus, error) {
	return s.status, nil
}

func TestAStatusWithHealthIsPreferred(t *testing.T) {
	serve := func(cluster string, health *flotillav1.HealthFacts) string {
		listener, server := loopback.Listen(t, loopback.AnyPort), grpc.NewServer()
		flotillav1.RegisterClusterServer(server, statusServer{status: &flotillav1.ClusterStatus{ClusterId: cluster, Health: health}})
		var serving sync.WaitGroup
		serving.Go(func() { _ = server.Serve(listener) })
		t.Cleanup(func() {
			server.Stop()
			serving.Wait()
		})
		return listener.Addr().String()
	}
	old, alsoOld, current := serve("a", nil), serve("a", nil), serve("a", new(flotillav1.HealthFacts))
	for _, servers := range [][]string{{old}, {old, alsoOld}, {old, alsoOld, current}, {current, old}} {
		c := Client{Server: strings.Join(servers, ",")}
		s, err := c.StatusPreferringHealth(t.Context())
		if want := slices.Contains(servers, current); err != nil || (s.Health != nil) != want {
			t.Errorf("%v: got %v and the error %v, want health facts: %t", servers, s, err, want)
		}
	}
}
