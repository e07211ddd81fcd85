package node

import (
	"net/http"
	"testing"

	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

// The gRPC health service agrees with /readyz when groups lose their majorities, when they
// regain them, and when the node stops. This holds for both Check and Watch.
func TestHealthAgreesWithReadiness(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		n := nodes[0]
		watch, err := healthv1.NewHealthClient(cl.Conn(0)).Watch(longContext(t), &healthv1.HealthCheckRequest{})
		if err != nil {
			t.Fatal(err)
		}
		expect := func(when string, code int, want healthv1.HealthCheckResponse_ServingStatus) {
			t.Helper()
			wait.For(t, when+": /readyz", func() bool { status, _ := n.get("/readyz"); return status == code })
			expectChecks(t, when, n, code)
			if response, err := n.servers.health.Check(t.Context(), &healthv1.HealthCheckRequest{}); err != nil || response.Status != want {
				t.Fatalf("%s: /readyz returns %d, but the health service returns %v (%v)", when, code, response, err)
			}
			for {
				update, err := watch.Recv()
				if err != nil {
					t.Fatalf("%s: the watch ends: %v", when, err)
				}
				if update.Status == want {
					return
				}
			}
		}
		expect("all run", http.StatusOK, healthv1.HealthCheckResponse_SERVING)
		for _, other := range nodes[1:] {
			other.stop()
		}
		expect("alone", http.StatusServiceUnavailable, healthv1.HealthCheckResponse_NOT_SERVING)
		cl.Start(1)
		expect("two run again", http.StatusOK, healthv1.HealthCheckResponse_SERVING)
		n.HandOver(t.Context())
		expect("it stops", http.StatusServiceUnavailable, healthv1.HealthCheckResponse_NOT_SERVING)
	})
}

// expectChecks checks the responses to load balancers that do not use GET. HAProxy uses
// OPTIONS, and requests / unless a path is configured.
func expectChecks(t *testing.T, when string, n testNode, readyStatus int) {
	t.Helper()
	for _, check := range []struct {
		method, path string
		want         int
	}{
		{http.MethodHead, "/healthz", http.StatusOK},
		{http.MethodOptions, "/healthz", http.StatusOK},
		{http.MethodHead, "/readyz", readyStatus},
		{http.MethodOptions, "/readyz", readyStatus},
		{http.MethodOptions, "/", readyStatus},
	} {
		r, err := http.NewRequestWithContext(t.Context(), check.method, "http://"+n.Addresses().HTTP+check.path, nil)
		if err != nil {
			t.Fatal(err)
		}
		response, err := n.cl.HTTPClient(nil).Do(r)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		if response.StatusCode != check.want {
			t.Errorf("%s: %s %s returns %s, want %d", when, check.method, check.path, response.Status, check.want)
		}
	}
}

// TestReadyBesidesQuorums checks /readyz?exclude=quorum. A node passes if its groups lack a
// majority because other nodes are down. It fails if the node itself is cut off.
func TestReadyBesidesQuorums(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createClusterAs(5, cluster.Shape{Replicas: 5, Groups: 1})
		expect := func(when string, wantPlain, wantExcluded int) {
			t.Helper()
			wait.For(t, when, func() bool {
				plainStatus, _ := nodes[0].get("/readyz")
				statusWithExclude, _ := nodes[0].get("/readyz?exclude=quorum")
				return plainStatus == wantPlain && statusWithExclude == wantExcluded
			})
		}
		expect("all run", http.StatusOK, http.StatusOK)
		for _, n := range nodes[2:] {
			n.stop()
		}
		expect("two of five run", http.StatusServiceUnavailable, http.StatusOK)
		nodes[1].stop()
		expect("alone", http.StatusServiceUnavailable, http.StatusServiceUnavailable)
		if status, body := nodes[0].get("/readyz?exclude=all"); status != http.StatusBadRequest {
			t.Errorf("an unknown exclude: got %d %s, want 400", status, body)
		}
	})
}

// TestReadyBesidesLeaderlessGroup checks that one group without a leader does not cut
// clients off from the other groups, provided that its nodes are up.
func TestReadyBesidesLeaderlessGroup(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		const group = 3
		members, ok := nodes[0].ctrl.Maps().Current().Group(group)
		if !ok || len(members.Members) != len(nodes) {
			t.Fatalf("group %d has the replicas %v", group, members.Members)
		}
		// The leader's replica remains, because a sleeping follower would not notice
		// anything.
		survivor := nodes[cl.Leader(group)]
		for _, n := range nodes {
			for _, m := range members.Members {
				if m.Node != n.id() || n == survivor {
					continue
				}
				if err := n.host.Load().Remove(raft.ReplicaKey{Group: group, Replica: m.Replica}); err != nil {
					t.Fatal(err)
				}
			}
		}
		wait.For(t, "the node waits for a leader, and clients can use it", func() bool {
			// The proposal wakes the group.
			survivor.host.Load().Propose(group, nil, func(multiraft.Result) {})
			plainStatus, body := survivor.get("/readyz")
			statusWithExclude, _ := survivor.get("/readyz?exclude=quorum")
			return plainStatus == http.StatusServiceUnavailable && body == "waiting for a leader of group 3\n" && statusWithExclude == http.StatusOK
		})
	})
}
