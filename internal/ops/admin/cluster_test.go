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
