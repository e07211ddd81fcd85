//go:build process && long

package crowds

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/crowd"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	memoryMiB  = flag.Int("mib", 512, "the --memory of each node, in MiB")
	nodes      = flag.Int("nodes", 3, "the number of nodes")
	sizeFactor = flag.Int("times", 1, "multiply the size of each crowd")
)

// world is the cluster under test, with the test's own client. Redis and etcd clients all use its first node.
type world struct {
	*processes.Cluster
	ctx context.Context
	kv  *client.Client
}

func newWorld(t *testing.T) *world {
	t.Setenv("GOGC", "") // The nodes must choose these themselves.
	t.Setenv("GOMEMLIMIT", "")
	c := processes.New(t, *nodes)
	c.Adjust = func(i int, args []string) []string {
		args = append(args, "--etcd-listen", c.Etcd(i), "--pprof", fmt.Sprintf("--memory=%dMiB", *memoryMiB))
		return slices.Concat(processes.Confine(t, int64(*memoryMiB)<<20), args)
	}
	c.Bootstrap(*nodes, cluster.Shape{Shards: 1024, Groups: 4, Replicas: min(*nodes, 3)})
	return &world{Cluster: c, ctx: t.Context(), kv: c.Client()}
}

// TestCrowds sends each crowd to a new cluster.
func TestCrowds(t *testing.T) {
	for _, port := range []string{"redis", "etcd", "go"} {
		t.Run(port, func(t *testing.T) {
			for _, c := range crowd.At(port) {
				c.Size *= *sizeFactor
				t.Run(c.Name, func(t *testing.T) { testCrowd(t, c) })
			}
		})
	}
}

func testCrowd(t *testing.T, c crowd.Crowd) {
	w := newWorld(t)
	site, err := crowd.Open(w.ctx, crowd.Target{
		Servers: w.Servers(), RESP: w.RESP(0), Etcd: w.Etcd(0), OtherRESP: w.RESP(len(w.Nodes) - 1),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer site.Close()
	if err := c.Prepare(site); err != nil {
		t.Fatal(err)
	}
	stopBystander := w.startChild(t, "bystander")
	stopWatching := w.watchSockets(t)
	began := time.Now()
	outcomes, err := c.Visit(site)
	if err != nil {
		t.Error(err)
	}
	took, latencies := time.Since(began), stopBystander()

	sockets, together := stopWatching()
	peak := w.peakMiB(t)
	began = time.Now()
	wait.NoError(t, w.servesLargeValues)
	recovery := time.Since(began)
	verdict := c.Judge(site, outcomes)
	checkVerdict(t, verdict)
	t.Logf("%s: %d clients, %d served, %d refused in %.0f s; peak %d MiB, sockets %d MiB, together %d MiB; %s recovered in %.1f s",
		t.Name(), c.Size, verdict.Served, len(verdict.Refused), took.Seconds(), peak, sockets, together, latencies, recovery.Seconds())
}

// checkVerdict checks that each member was served, or refused without effect.
func checkVerdict(t *testing.T, v crowd.Verdict) {
	if len(v.Refused) > 0 {
		t.Logf("the first refusal: %v", v.Refused[0])
	}
	for _, err := range v.Wrong {
		t.Error(err)
	}
	if len(v.Unclear) > 0 {
		t.Errorf("%d clients were neither served nor clearly refused, such as:\n%v", len(v.Unclear), errors.Join(v.Unclear[:min(len(v.Unclear), 3)]...))
	}
	if v.Served == 0 {
		t.Error("no client was served")
	}
}
