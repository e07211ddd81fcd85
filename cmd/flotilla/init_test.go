package main

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/ops/admin"
	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
)

// initServer records the timeout that Init receives.
type initServer struct {
	flotillav1.UnimplementedClusterServer
	timeout time.Duration
}

func (f *initServer) Init(ctx context.Context, _ *flotillav1.InitRequest) (*flotillav1.InitResponse, error) {
	deadline, _ := ctx.Deadline()
	f.timeout = time.Until(deadline)
	return &flotillav1.InitResponse{ClusterId: "c"}, nil
}

// earlierCluster creates a cluster with the feature level of the last release.
type earlierCluster struct{ initServer }

func (*earlierCluster) GetStatus(context.Context, *flotillav1.GetStatusRequest) (*flotillav1.ClusterStatus, error) {
	return &flotillav1.ClusterStatus{ClusterId: "c", ConfigNum: 1, Level: protocol.Serving}, nil
}

func TestInitNamesALowerLevel(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		listener := loopback.Listen(t, loopback.AnyPort)
		server := grpc.NewServer()
		defer server.Stop()
		flotillav1.RegisterClusterServer(server, new(earlierCluster))
		go server.Serve(listener)
		want := fmt.Sprintf("has feature level %d, although this release supports level %d", protocol.Serving, protocol.Highest)
		for _, wait := range []string{"--wait=false", "--wait"} {
			if code, _, stderr := runCommand(t, "init", wait, "--server", listener.Addr().String()); code != exitOK || !strings.Contains(stderr, want) {
				t.Errorf("init %s exits with %d and prints %q, want success and %q", wait, code, stderr, want)
			}
		}
	})
}

// TestInitHasTimeWithManyServers checks that the first server gets enough time even if --server names many nodes.
// Creating a cluster takes seconds if other nodes are down.
func TestInitHasTimeWithManyServers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		listener := loopback.Listen(t, loopback.AnyPort)
		f := new(initServer)
		server := grpc.NewServer()
		flotillav1.RegisterClusterServer(server, f)
		go server.Serve(listener)
		addr := listener.Addr().String()
		code, out, stderr := runCommand(t, "init", "--server", addr+","+addr+","+addr+","+addr)
		server.Stop()
		if code != exitOK || out != "cluster c\n" {
			t.Errorf("init exits with %d, want success and the cluster ID: %s%s", code, out, stderr)
		}
		if f.timeout < admin.CallTimeout/2 {
			t.Errorf("got a timeout of %v, want at least %v", f.timeout, admin.CallTimeout/2)
		}
	})
}

// TestInitWaitsUntilTheTimeIsUp checks that --timeout ends the wait even if a node never starts.
func TestInitWaitsUntilTheTimeIsUp(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		began := time.Now()
		code, out, stderr := runCommand(t, "init", "--wait", "--timeout", "1s", "--server", closedPort)
		if code != exitFailed || out != "" || !strings.Contains(stderr, "timed out waiting for") || !strings.Contains(stderr, closedPort) {
			t.Errorf("init exits with %d, want a timeout that names the server: %s%s", code, out, stderr)
		}
		if took := time.Since(began); took < time.Second || took > time.Second+admin.InitPollInterval {
			t.Errorf("waited for %v, want about 1s", took)
		}
		for _, args := range [][]string{{"--timeout", "1s"}, {"--wait", "--timeout", "-1s"}} {
			if code, _, stderr := runCommand(t, append([]string{"init", "--server", closedPort}, args...)...); code != exitUsage {
				t.Errorf("%v: exit %d, want a usage error: %s", args, code, stderr)
			}
		}
	})
}

// namedServer is a cluster that exists and serves.
type namedServer struct {
	initServer
	name string
}

func (f *namedServer) GetStatus(context.Context, *flotillav1.GetStatusRequest) (*flotillav1.ClusterStatus, error) {
	return &flotillav1.ClusterStatus{ClusterId: "c", ClusterName: f.name, ConfigNum: 1, Level: protocol.Highest}, nil
}

func TestInitChecksTheClusterName(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		const advice = "settings set cluster-name prod"
		for _, c := range []struct {
			actual, flags string
			code          int
			stderr        string
		}{
			{"prod", "--wait --cluster-name prod", exitOK, ""},
			{"prod", "--wait", exitOK, ""},
			{"test", "--wait --cluster-name prod", exitFailed, `belongs to the cluster "test", but --cluster-name is "prod"`},
			{"", "--wait --cluster-name prod", exitOK, advice},
			{"", "--cluster-name prod,test", exitUsage, "want up to 128 letters"},
			{"", "--cluster-name None", exitUsage, "reserved"},
		} {
			listener := loopback.Listen(t, loopback.AnyPort)
			server := grpc.NewServer()
			flotillav1.RegisterClusterServer(server, &namedServer{name: c.actual})
			go server.Serve(listener)
			code, _, stderr := runCommand(t, append([]string{"init", "--server", listener.Addr().String()}, strings.Fields(c.flags)...)...)
			server.Stop()
			if code != c.code || !strings.Contains(stderr, c.stderr) || (stderr == "") != (c.stderr == "") {
				t.Errorf("%+v: exit %d: %s", c, code, stderr)
			}
		}
	})
}

func TestInitChecksTheHash(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		listener := loopback.Listen(t, loopback.AnyPort)
		server := grpc.NewServer()
		flotillav1.RegisterClusterServer(server, new(initServer))
		go server.Serve(listener)
		defer server.Stop()
		for flags, want := range map[string]string{
			"--hash crc16":                "want xxhash or slots",
			"--hash slots --shards 32768": "want at most 16384",
		} {
			code, _, stderr := runCommand(t, append([]string{"init", "--server", listener.Addr().String()}, strings.Fields(flags)...)...)
			if code == exitOK || !strings.Contains(stderr, want) {
				t.Errorf("%s: exit %d: %s; want a failure with %q", flags, code, stderr, want)
			}
		}
	})
}

// startNamed starts a node for each cluster name, without init. Each has all nodes as its seeds.
func (c testCluster) startNamed(names ...string) {
	c.Adjust = func(i int, o *node.Options) { o.ClusterName = names[i] }
	for range names {
		c.AddNode()
	}
	for i := range names {
		c.Start(i)
	}
}

func TestInitSaysWhyANodeDoesNotJoin(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.startNamed("prod", "prod", "prud")
		c.expect("init --wait --timeout 20s --shards 4", exitFailed, c.GRPC(2)+` joins no cluster, because --join leads to cluster "prod"`)
	})
}

func TestInitWarnsOfASpareNodeThatDoesNotJoin(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.startNamed("prod", "prud")
		c.mustRun("init --server " + c.GRPC(0) + " --shards 4 --replicas 1")
		wait.For(t, "the second node to hear of the new cluster", func() bool {
			return strings.Contains(strings.Join(c.Node(1).WaitingFor(), "\n"), `leads to cluster "prod"`)
		})
		c.expect("init --wait --server "+c.GRPC(0)+","+c.GRPC(1), exitOK, "warning: "+c.GRPC(1)+" joins no cluster")
	})
}

func TestInitRefusesAnotherNameThanTheNodes(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		c.startNamed("prod")
		for _, flags := range []string{"", " --wait"} {
			c.expect("init --hash slots --cluster-name test"+flags, exitFailed, `was started with --cluster-name "prod"`)
		}
	})
}

func TestInitWaitPrintsOnlyLastingWarnings(t *testing.T) {
	withCluster(t, func(t *testing.T, c testCluster) {
		first, silent := c.AddNode(), c.AddNode()
		c.Start(first)
		out := c.expect("init --wait --replicas 1 --shards 4 --server "+c.GRPC(first), exitOK,
			"warning: no node answered at the addresses to join ("+c.Gossip(silent))
		if strings.Count(out, "warning") != 1 || strings.Contains(out, "until three nodes") {
			t.Errorf("got %q, want no other warning", out)
		}
	})
}
