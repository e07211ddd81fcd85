//go:build process && long

package crowds

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	memoryMiB  = flag.Int("mib", 512, "the --memory of each node, in MiB")
	nodes      = flag.Int("nodes", 3, "the number of nodes")
	sizeFactor = flag.Int("times", 1, "multiply the size of each crowd")
)

const (
	// stayTime is how long slow readers wait before they read, and how long repeating clients repeat.
	stayTime = 4 * time.Second
	// clientTimeout is how long a client waits for an answer or a refusal.
	clientTimeout = 90 * time.Second
)

// crowd is one test case: many clients that load one port in the same way.
type crowd struct {
	name string
	size int
	// prepare writes the data that the crowd reads. It may be nil.
	prepare func(*world) error
	// member runs one client. It returns nil if it was served, and a refusal if it was clearly
	// refused.
	member func(*member) error
	// trigger runs once all members have called gather or have ended. It may be nil.
	trigger func(*world) error
	// keyExists reports whether a member's key exists. It is nil if members do not write.
	keyExists func(w *world, key string) (bool, error)
}

// refusal is an error which says that the request had no effect.
type refusal struct{ error }

// world is the cluster under test, with the test's own clients. Redis and etcd clients all use its
// first node.
type world struct {
	*processes.Cluster
	t    *testing.T
	ctx  context.Context
	kv   *client.Client
	etcd pb.KVClient
}

// member is one client of a crowd.
type member struct {
	*world
	key string
	// gather waits until all other members have called it too, or have ended.
	gather func()
}

func TestCrowds(t *testing.T) {
	for _, port := range []struct {
		name   string
		crowds []crowd
	}{{"redis", redisCrowds()}, {"etcd", etcdCrowds()}, {"go", goCrowds()}} {
		t.Run(port.name, func(t *testing.T) {
			for _, c := range port.crowds {
				t.Run(c.name, c.run)
			}
		})
	}
}

func (c crowd) run(t *testing.T) {
	w := newWorld(t)
	if c.prepare != nil {
		if err := c.prepare(w); err != nil {
			t.Fatal(err)
		}
	}
	stopBystander := w.startChild(t, "bystander")
	began := time.Now()
	outcomes := c.visit(t, w)
	took, latencies := time.Since(began), stopBystander()

	peak := w.peakMiB(t)
	began = time.Now()
	wait.NoError(t, w.servesLargeValues)
	recovery := time.Since(began)
	served, refused := c.judge(t, w, outcomes)
	t.Logf("%s: %d clients, %d served, %d refused in %.0f s; peak %d MiB; %s recovered in %.1f s",
		t.Name(), len(outcomes), served, refused, took.Seconds(), peak, latencies, recovery.Seconds())
}

func newWorld(t *testing.T) *world {
	t.Setenv("GOGC", "") // The nodes must choose these themselves.
	t.Setenv("GOMEMLIMIT", "")
	c := processes.New(t, *nodes)
	c.Adjust = func(i int, args []string) []string {
		args = append(args, "--etcd-listen", c.Etcd(i), "--pprof", fmt.Sprintf("--memory=%dMiB", *memoryMiB))
		return slices.Concat(confine(t), args)
	}
	c.Bootstrap(*nodes, cluster.Shape{Shards: 1024, Groups: 4, Replicas: min(*nodes, 3)})
	return &world{Cluster: c, t: t, ctx: t.Context(), kv: c.Client(), etcd: pb.NewKVClient(c.ConnWithTLS(c.Etcd(0), nil))}
}

func memberKey(i int) string { return fmt.Sprint("member/", i) }

// visit runs all members, and returns their outcomes.
func (c crowd) visit(t *testing.T, w *world) []error {
	ctx, cancel := context.WithTimeout(w.ctx, clientTimeout)
	defer cancel()
	w = &world{Cluster: w.Cluster, t: t, ctx: ctx, kv: w.kv, etcd: w.etcd}
	outcomes := make([]error, c.size**sizeFactor)
	var gathering, running sync.WaitGroup
	gathering.Add(len(outcomes))
	for i := range outcomes {
		arrive := sync.OnceFunc(gathering.Done)
		gather := func() {
			arrive()
			gathering.Wait()
		}
		running.Go(func() {
			defer arrive()
			outcomes[i] = c.member(&member{world: w, key: memberKey(i), gather: gather})
		})
		time.Sleep(500 * time.Microsecond) // The kernel drops connections if its backlog is full.
	}
	gathering.Wait()
	if c.trigger != nil {
		if err := c.trigger(w); err != nil {
			t.Errorf("the write for the watchers: %v", err)
			cancel()
		}
	}
	running.Wait()
	return outcomes
}

// judge checks that each member was served, or refused without effect.
func (c crowd) judge(t *testing.T, w *world, outcomes []error) (served, refused int) {
	var unclear []error
	for i, outcome := range outcomes {
		switch {
		case outcome == nil:
			served++
		case errors.As(outcome, new(refusal)):
			if refused == 0 {
				t.Logf("the first refusal: %v", outcome)
			}
			refused++
		default:
			unclear = append(unclear, outcome)
			continue
		}
		if c.keyExists == nil {
			continue
		}
		if exists, err := c.keyExists(w, memberKey(i)); err != nil || exists != (outcome == nil) {
			t.Errorf("the write of %s ended with %v, but the key exists: %v (%v)", memberKey(i), outcome, exists, err)
		}
	}
	if len(unclear) > 0 {
		t.Errorf("%d clients were neither served nor clearly refused, such as:\n%v", len(unclear), errors.Join(unclear[:min(len(unclear), 3)]...))
	}
	if served == 0 {
		t.Error("no client was served")
	}
	return served, refused
}

// repeat calls f for stayTime, or until it fails.
func repeat(f func() error) error {
	for end := time.Now().Add(stayTime); time.Now().Before(end); {
		if err := f(); err != nil {
			return err
		}
	}
	return nil
}

func wantLength(got, want int) error {
	if got != want {
		return fmt.Errorf("got %d bytes or keys, want %d", got, want)
	}
	return nil
}
