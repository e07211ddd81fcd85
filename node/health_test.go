package node

import (
	"net/http"
	"testing"

	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/multiraft"
)

// The gRPC health service says what /readyz says, when groups lose their majorities,
// when they get them back and when the node stops; to those who ask and to those who
// watch.
func TestHealthAgreesWithReadiness(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.found(3)
		n := nodes[0]
		watch, err := healthv1.NewHealthClient(cl.Conn(0)).Watch(patient(t), &healthv1.HealthCheckRequest{})
		if err != nil {
			t.Fatal(err)
		}
		expect := func(when string, code int, want healthv1.HealthCheckResponse_ServingStatus) {
			t.Helper()
			wait.For(t, when+": /readyz", func() bool { status, _ := n.get("/readyz"); return status == code })
			expectChecks(t, when, n, code)
			if answer, err := n.servers.health.Check(t.Context(), &healthv1.HealthCheckRequest{}); err != nil || answer.Status != want {
				t.Fatalf("%s: /readyz answers %d and health %v, %v", when, code, answer, err)
			}
			for {
				told, err := watch.Recv()
				if err != nil {
					t.Fatalf("%s: the watch ends: %v", when, err)
				}
				if told.Status == want {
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

// expectChecks checks what load balancers get that do not ask with GET. HAProxy asks with
// OPTIONS, and for / if it was told no path.
func expectChecks(t *testing.T, when string, n testNode, ready int) {
	t.Helper()
	for _, check := range []struct {
		method, path string
		want         int
	}{
		{http.MethodHead, "/healthz", http.StatusOK},
		{http.MethodOptions, "/healthz", http.StatusOK},
		{http.MethodHead, "/readyz", ready},
		{http.MethodOptions, "/readyz", ready},
		{http.MethodOptions, "/", ready},
	} {
		r, err := http.NewRequestWithContext(t.Context(), check.method, "http://"+n.Addresses().HTTP+check.path, nil)
		if err != nil {
			t.Fatal(err)
		}
		response, err := n.cl.Browser(nil).Do(r)
		if err != nil {
			t.Fatal(err)
		}
		response.Body.Close()
		if response.StatusCode != check.want {
			t.Errorf("%s: %s %s answers %s, want %d", when, check.method, check.path, response.Status, check.want)
		}
	}
}

// TestReadyBesidesQuorums: a load balancer may keep a node whose groups lack a majority because others
// are down, but not one that is cut off itself.
func TestReadyBesidesQuorums(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.foundAs(5, cluster.Shape{Replicas: 5, Groups: 1})
		expect := func(when string, all, besides int) {
			t.Helper()
			wait.For(t, when, func() bool {
				plain, _ := nodes[0].get("/readyz")
				excluded, _ := nodes[0].get("/readyz?exclude=quorum")
				return plain == all && excluded == besides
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
			t.Errorf("an unknown exclude: %d %s", status, body)
		}
	})
}

// TestReadyBesidesLeaderlessGroup: one group that no node can lead, although its nodes are up, must not
// cut clients off from the others.
func TestReadyBesidesLeaderlessGroup(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.found(3)
		const group = 3
		members, ok := nodes[0].ctrl.Maps().Current().Group(group)
		if !ok || len(members.Members) != len(nodes) {
			t.Fatalf("group %d has the replicas %v", group, members.Members)
		}
		left := nodes[cl.Leader(group)] // a follower that sleeps would not notice anything
		for _, n := range nodes {
			for _, m := range members.Members {
				if m.Node != n.id() || n == left {
					continue
				}
				if err := n.host.Load().Remove(raft.ReplicaKey{Group: group, Replica: m.Replica}); err != nil {
					t.Fatal(err)
				}
			}
		}
		wait.For(t, "the node waits for a leader, and clients can use it", func() bool {
			left.host.Load().Propose(group, nil, func(multiraft.Result) {}) // wakes the group
			plain, why := left.get("/readyz")
			besides, _ := left.get("/readyz?exclude=quorum")
			return plain == http.StatusServiceUnavailable && why == "waiting for a leader of group 3\n" && besides == http.StatusOK
		})
	})
}

// TestLeaderless: a node that does not follow the leader of its group, as after a restart, is not ready.
func TestLeaderless(t *testing.T) {
	const leader = 2
	for name, test := range map[string]struct {
		leader uint64
		silent raft.NodeID // does not say what it leads
		down   raft.NodeID
		want   bool
	}{
		"another node leads":           {leader: leader},
		"nobody leads":                 {want: true},
		"a node is down":               {silent: 3, down: 3, want: true},
		"a live node does not answer":  {silent: 3},
		"one without a replica either": {silent: 4, want: true},
	} {
		s := &flotillav1.ClusterStatus{Groups: []*flotillav1.GroupStatus{{Id: 2, LeaderNode: leader}, {Id: 3, LeaderNode: test.leader}}}
		for id := range uint64(4) {
			node := &flotillav1.NodeStatus{Node: &flotillav1.Node{Id: id + 1}}
			if raft.NodeID(id+1) == test.silent {
				node.Leaders = -1
			}
			if s.Nodes = append(s.Nodes, node); id < 3 {
				s.Groups[1].Replicas = append(s.Groups[1].Replicas, &flotillav1.ReplicaStatus{NodeId: id + 1})
			}
		}
		if got := leaderless(s, 3, func(id raft.NodeID) bool { return id != test.down }); got != test.want {
			t.Errorf("%s: %v, want %v", name, got, test.want)
		}
	}
	if leaderless(nil, 3, func(raft.NodeID) bool { return true }) {
		t.Error("without a status no group may be left out")
	}
}
