//go:build process && long

package process

import (
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/redis/redistest"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/porttest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestJavaScriptClusterClients runs Socket.IO and other cluster clients against the finder ports. It also runs them
// against a real Redis Cluster, to show that the test program itself is correct.
func TestJavaScriptClusterClients(t *testing.T) {
	program := javaScript("Socket.IO and cluster clients in JavaScript", "clustered.js", "socket.io")
	program.skipIfMissing(t)
	t.Run("Redis", func(t *testing.T) { program.runAgainst(t, startRedisCluster(t)) })
	t.Run("Flotilla", func(t *testing.T) { program.runAgainst(t, startFinders(t)) })
}

// TestRueidisHearsTheSentinel checks that rueidis receives Sentinel messages as a user with the rule +sentinel.
func TestRueidisHearsTheSentinel(t *testing.T) {
	program := filepath.Join(t.TempDir(), "listener")
	out, err := exec.Command("go", "-C", "libraries/golang", "build", "-o", program, "./listener").CombinedOutput()
	if err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if out, err := runProgram(t, []string{program}, startFinders(t)); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

// startFinders starts three nodes and returns the addresses of their finder ports.
func startFinders(t *testing.T) []string {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	finders := []string{c.FinderAddr(0), c.FinderAddr(1), c.FinderAddr(2)}
	for _, addr := range finders {
		finder := redis.NewClient(&redis.Options{Addr: addr})
		defer finder.Close()
		wait.For(t, "the finder port advertises all three nodes", func() bool {
			return strings.Count(finder.ClusterNodes(t.Context()).Val(), " connected") == 3
		})
	}
	return finders
}

// startRedisCluster starts a Redis Cluster and returns the addresses of its three masters.
func startRedisCluster(t *testing.T) (addrs []string) {
	const masters, slots = 3, 16384
	var servers []*redistest.Server
	busPort := porttest.ReserveBlock(t)
	for i := range masters {
		s := redistest.Start(t, "--cluster-enabled", "yes", "--cluster-port", strconv.Itoa(busPort+i),
			"--cluster-config-file", filepath.Join(t.TempDir(), "nodes.conf"))
		servers = append(servers, s)
		addrs = append(addrs, s.Addr)
		s.Do(t, "cluster", "addslotsrange", strconv.Itoa(i*slots/masters), strconv.Itoa((i+1)*slots/masters-1))
		host, port, _ := net.SplitHostPort(addrs[0])
		s.Do(t, "cluster", "meet", host, port, strconv.Itoa(busPort))
	}
	for _, s := range servers {
		wait.For(t, fmt.Sprint(s.Addr, " knows all slots"), func() bool {
			return strings.Contains(s.Do(t, "cluster", "info"), "cluster_state:ok")
		})
	}
	return addrs
}
