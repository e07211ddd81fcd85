package node

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/requeststats"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestRequestsCountWhereClientsAsk checks that a request is not counted again when a node
// forwards it.
func TestRequestsCountWhereClientsAsk(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		counts := func() (redis, grpc requeststats.Counts) {
			for _, n := range nodes {
				redis = redis.Plus(n.servers.resp.Requests())
				grpc = grpc.Plus(n.servers.calls.Counts())
			}
			return redis, grpc
		}
		const perKind = 20
		conn, err := cl.Dial(t.Context(), "tcp", nodes[0].Addresses().RESP)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		// The keys cover all groups, so most requests go to other nodes.
		for i := range perKind {
			fmt.Fprintf(conn, "SET redis%d v\r\n", i)
		}
		c := nodes[0].client()
		for i := range perKind {
			if _, err := c.Put(t.Context(), fmt.Sprint("grpc", i), []byte("v")); err != nil {
				t.Fatal(err)
			}
			if _, err := c.Get(t.Context(), fmt.Sprint("grpc", i)); err != nil {
				t.Fatal(err)
			}
		}
		wait.For(t, "the writes at both ports count once", func() bool {
			redis, grpc := counts()
			return redis[requeststats.Write].All() == perKind && grpc[requeststats.Write].All() == perKind && grpc[requeststats.Read].All() == perKind
		})
		if _, page := nodes[0].get("/metrics"); !strings.Contains(page, fmt.Sprintf(`flotilla_client_request_seconds_count{kind="write",protocol="redis"} %d`, perKind)) || strings.Contains(page, "redis1") {
			t.Errorf("the metrics have no count of writes, or names of keys")
		}
	})
}

// TestStatusHasRecentRequests checks that the status from any node has the recent request counts and the slow
// requests of all nodes.
func TestStatusHasRecentRequests(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		c := nodes[0].client()
		if _, err := c.Put(t.Context(), "k", []byte("v")); err != nil {
			t.Fatal(err)
		}
		slow := &flotillav1.SlowRequest{Command: "put"}
		nodes[1].servers.calls.Slow.Add(slow)
		// Requests are counted in samples of ten seconds each.
		wait.For(t, "a sample has the write", func() bool {
			s, err := nodes[2].ctrl.GetStatus(t.Context(), &flotillav1.GetStatusRequest{RequestsAfterMs: 1, Slow: true})
			if err != nil {
				t.Fatal(err)
			}
			listed := slices.ContainsFunc(s.Slow, func(r *flotillav1.SlowRequest) bool { return r.Command == "put" && r.NodeId != 0 })
			return listed && slices.ContainsFunc(s.Requests, func(r *flotillav1.Requests) bool { return r.Writes == 1 && r.EndMs%10_000 == 0 })
		})
	})
}

// TestGroupsWithoutMajority checks that the remaining nodes count the groups that cannot
// serve.
func TestGroupsWithoutMajority(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		value := func(name string) string {
			_, page := nodes[0].get("/metrics")
			lines := strings.Split(page, "\n")
			i := slices.IndexFunc(lines, func(line string) bool { return strings.HasPrefix(line, name+" ") })
			return strings.TrimPrefix(lines[max(i, 0)], name+" ")
		}
		if value("flotilla_groups_without_quorum") != "0" || value("flotilla_groups_without_leader") != "0" {
			t.Error("a healthy cluster has groups without a majority or leader")
		}
		nodes[1].stop()
		nodes[2].stop()
		groups := value("flotilla_groups")
		wait.For(t, "all groups are without a majority", func() bool {
			return value("flotilla_groups_without_quorum") == groups && value("flotilla_groups_without_leader") == groups
		})
	})
}
