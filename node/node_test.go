package node

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	healthv1 "google.golang.org/grpc/health/grpc_health_v1"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/network/tlsfiles"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/protocol/concern"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/raft"
)

// Data written at one node can be read at another, even after all nodes have restarted at
// new addresses that none of them knows.
func TestWriteRestartRead(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		c := nodes[0].client()
		const keys = 200
		for i := range keys {
			if _, err := c.Put(t.Context(), fmt.Sprint("key-", i), []byte(fmt.Sprint(i))); err != nil {
				t.Fatal(err)
			}
		}
		for _, n := range nodes {
			n.kill()
			cl.relocate(n.index)
		}
		for i := range nodes {
			cl.Start(i)
		}
		cl.Settle()
		c = cl.Client(2)
		for i := range keys {
			item, err := c.Get(t.Context(), fmt.Sprint("key-", i))
			if err != nil || string(item.Value) != fmt.Sprint(i) {
				t.Fatalf("key-%d is %q (%v) after the restart", i, item.Value, err)
			}
		}
	})
}

// A node's log is truncated, and the second copy of its votes is damaged. The node keeps
// its replicas down and reports why. It still forwards requests to the other nodes.
func TestANodeThatLostItsVotesStillForwardsRequests(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		c := nodes[0].client()
		for i := range 50 {
			if _, err := c.Put(t.Context(), fmt.Sprint("key-", i), []byte("before")); err != nil {
				t.Fatal(err)
			}
		}
		nodes[2].stop()
		rewriteFile(t, filepath.Join(nodes[2].dir(), "log", "votes"), func(text []byte) []byte { text[len(text)-1] ^= 1; return text })
		segments, err := filepath.Glob(filepath.Join(nodes[2].dir(), "log", "segments", "*"))
		if err != nil || len(segments) == 0 {
			t.Fatalf("found the segments %v, and the error %v", segments, err)
		}
		// The first segment has the whole log. Any other is a spare.
		rewriteFile(t, segments[0], func(text []byte) []byte { return text[:len(bytes.TrimRight(text, "\x00"))/2] })

		gateway := cl.start(2)
		wait.For(t, "the node says what it waits for", func() bool {
			return slices.ContainsFunc(gateway.WaitingFor(), func(what string) bool { return strings.Contains(what, "to be replaced") })
		})
		if status, body := gateway.get("/readyz"); status != http.StatusServiceUnavailable || !strings.Contains(body, "has lost log entries and votes") {
			t.Errorf("/readyz returns %d %q, want 503 because of the lost votes", status, body)
		}
		if running := gateway.host.Load().Statuses(); len(running) != 0 {
			t.Errorf("the node runs the replicas %+v, want none", running)
		}
		c = gateway.client()
		if _, err := c.Put(t.Context(), "key-0", []byte("after")); err != nil {
			t.Error(err)
		}
		if item, err := c.Get(t.Context(), "key-1"); err != nil || string(item.Value) != "before" {
			t.Errorf("a read through the node got %q (%v), want before", item.Value, err)
		}
		wait.For(t, "the cluster's status says so too", func() bool {
			s, err := nodes[0].ctrl.GetStatus(t.Context(), &flotillav1.GetStatusRequest{})
			return err == nil && slices.ContainsFunc(s.WaitingFor, func(what string) bool { return strings.Contains(what, "to be replaced") })
		})
		cl.WaitForConcern(concern.NotReady, report.Problem)
	})
}

// A map that lacks a replica may be outdated. A node keeps the replica running until the
// config group confirms its removal.
func TestAnOldMapRemovesNothing(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		n := nodes[2]
		host := n.host.Load()
		replicasBefore := len(host.Statuses())
		if replicasBefore == 0 {
			t.Fatal("the test needs a node with replicas")
		}
		old := *n.ctrl.Maps().Current()
		old.Groups = nil
		if mustRetry := n.assignments.Apply(t.Context(), &old); mustRetry {
			t.Error("the config group could not be asked")
		}
		if replicasAfter := len(host.Statuses()); replicasAfter != replicasBefore {
			t.Errorf("%d replicas are left of %d", replicasAfter, replicasBefore)
		}
	})
}

// rewriteFile replaces the content of a file with the result of the function change.
func rewriteFile(t *testing.T, name string, change func([]byte) []byte) {
	t.Helper()
	text, err := os.ReadFile(name)
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(name, change(text), 0o644); err != nil {
		t.Fatal(err)
	}
}

func TestHTTPEndpointsReportWhetherTheNodeServes(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		alone := cl.add()
		if status, body := alone.get("/readyz"); status != http.StatusServiceUnavailable || !strings.Contains(body, "init") {
			t.Errorf("/readyz before init: got %d %q, want 503 because of init", status, body)
		}
		if waiting := alone.WaitingFor(); !slices.Equal(waiting, []string{"init"}) {
			t.Errorf("before init the node waits for %v", waiting)
		}
		nodes := cl.createCluster(3)
		for _, path := range []string{"/healthz", "/readyz", "/metrics", "/"} {
			if status, body := nodes[1].get(path); status != http.StatusOK || body == "" {
				t.Errorf("%s of a node that serves: got %d %q, want 200 with a body", path, status, body)
			}
		}
		if _, body := nodes[1].get("/metrics"); !strings.Contains(body, "flotilla_log_sync_seconds_count") || !strings.Contains(body, "flotilla_groups 5") {
			t.Errorf("/metrics lacks series:\n%.2000s", body)
		}
		if status, _ := nodes[1].get("/debug/pprof/"); status != http.StatusNotFound {
			t.Errorf("/debug/pprof/ without the flag: got %d, want 404", status)
		}
		wait.For(t, "gRPC's health check says that the node serves", func() bool {
			response, err := healthv1.NewHealthClient(cl.Conn(1)).Check(t.Context(), &healthv1.HealthCheckRequest{})
			return err == nil && response.Status == healthv1.HealthCheckResponse_SERVING
		})
	})
}

// A node that has handed over its leaderships stops without a failed request.
func TestHandOver(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		writers := startIncrements(t, []*client.Client{nodes[0].client()}, numberedKeys("key-", 50), 4 /* callers */, 0 /* pause */)
		time.Sleep(100 * time.Millisecond)
		nodes[2].HandOver(t.Context())
		for _, s := range nodes[2].host.Load().Statuses() {
			if s.Role == raft.Leader {
				t.Errorf("the node still leads group %d", s.Key.Group)
			}
		}
		nodes[2].stop()
		writers.stop()
	})
}

// TestPortsWithoutAnAddress checks that the RESP and HTTP ports default to free ports on
// loopback.
func TestPortsWithoutAnAddress(t *testing.T) {
	n, err := Start(Options{Name: "n", DataDir: t.TempDir(), Listen: "127.0.0.1:0", GossipListen: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop(t.Context())
	for _, addr := range []string{n.Addresses().RESP, n.Addresses().HTTP} {
		if !strings.HasPrefix(addr, "127.0.0.1:") {
			t.Errorf("a port is at %s, want loopback", addr)
		}
	}
}

func TestWaitReadyAndRepeatedStopBeforeInit(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		// This node waits for init.
		n := cl.add()
		briefCtx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := n.WaitReady(briefCtx, nil); err == nil {
			t.Error("a node without a cluster is ready")
		}
		for range 2 {
			if err := n.Node.Stop(t.Context()); err != nil {
				t.Error(err)
			}
		}
	})
}

func TestStartRefusesInvalidOptions(t *testing.T) {
	good := Options{Name: "n", DataDir: t.TempDir(), Listen: "127.0.0.1:0", GossipListen: "127.0.0.1:0", RespListen: "127.0.0.1:0", HTTPListen: "127.0.0.1:0"}
	for name, change := range map[string]func(*Options){
		"no name":        func(o *Options) { o.Name = "" },
		"long name":      func(o *Options) { o.Name = strings.Repeat("n", 65) },
		"name and blank": func(o *Options) { o.Name = "a b" },
		"no data dir":    func(o *Options) { o.DataDir = "" },
		"bad address":    func(o *Options) { o.RespListen = "nowhere" },
		"bad key":        func(o *Options) { o.GossipKey = []byte("short") },
		"half of TLS":    func(o *Options) { o.TLS.CA = "ca.crt" },
		"no TLS files":   func(o *Options) { o.TLS = tlsfiles.Paths{CA: "no.crt", Cert: "no.crt", Key: "no.key"} },
	} {
		o := good
		change(&o)
		if n, err := Start(o); err == nil {
			n.Stop(t.Context())
			t.Errorf("%s: the node started", name)
		}
	}
	// The refused starts have left nothing behind, so the same data dir and ports work.
	n, err := Start(good)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Start(good); err == nil {
		t.Error("the data dir was opened twice")
	}
	if err := n.Stop(t.Context()); err != nil && !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

// Gossip spreads the revision of the newest map to every node.
func TestGossipAnnouncesTheNewestMap(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		newest := cl.Map().Revision
		for _, n := range nodes {
			wait.For(t, n.options.Name+" has heard of the newest map", func() bool { return n.gossip.HighWater() >= newest })
		}
	})
}
