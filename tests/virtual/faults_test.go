package virtual

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/node"
	"github.com/flotilla-kv/flotilla/raft"
)

const (
	// failoverMax is "a wait of one or two seconds" in docs/reference/faults.md, Networks.
	failoverMax = 2 * time.Second
	// recoveryMax is the time after a fault within which all nodes must serve again (tests/chaos/doc.go).
	recoveryMax = 30 * time.Second
	// slowLink is a link delay up to which the promises in docs/reference/faults.md, Networks, still hold.
	slowLink = 50 * time.Millisecond
	// faultDuration is longer than the 2.5 s for which a node retries a Redis command.
	faultDuration = 3 * time.Second
	// callInterval is the time between two calls of a client.
	callInterval = 100 * time.Millisecond
)

// fault is a failure that is injected into a scenario and undone later.
type fault struct {
	name         string
	inject, undo func(*scenario)
	// victim returns the node that cannot serve during the fault. It is nil if all nodes can.
	victim func(*scenario) int
	// causesElection is true if the fault causes an election.
	causesElection bool
	// isSilent is true if the victim's clients receive nothing, not even a connection reset.
	isSilent bool
	// delay applies to all links between nodes, for the whole test.
	delay time.Duration
	// hasZones is true if each node is in its own zone.
	hasZones bool
	// hash is the --hash of the cluster, or "" for the default of the tests.
	hash string
}

func leader(s *scenario) int   { return s.leader }
func follower(s *scenario) int { return s.follower }

func kill(s *scenario)    { s.Kill(s.victim) }
func restart(s *scenario) { s.Start(s.victim) }
func isolate(s *scenario) { s.Isolate(s.victim) }
func unplug(s *scenario)  { s.Unplug(s.victim) }
func cutLink(s *scenario) { s.Cut(s.leader, s.follower) }
func heal(s *scenario)    { s.Heal() }
func move(s *scenario)    { s.MoveShardOf(s.key) }

var (
	killedLeader     = fault{name: "killed-leader", inject: kill, undo: restart, victim: leader, causesElection: true}
	killedFollower   = fault{name: "killed-follower", inject: kill, undo: restart, victim: follower}
	isolatedLeader   = fault{name: "isolated-leader", inject: isolate, undo: heal, victim: leader, causesElection: true}
	isolatedFollower = fault{name: "isolated-follower", inject: isolate, undo: heal, victim: follower}
	unpluggedLeader  = fault{name: "unplugged-leader", inject: unplug, undo: heal, victim: leader, causesElection: true, isSilent: true}
	cutSlowLink      = fault{name: "cut-slow-link", inject: cutLink, undo: heal, delay: slowLink}
	movedShard       = fault{name: "moved-shard", inject: move, undo: move}
)

// forEachFault runs a test once for each fault. The fault hits the group that stores key. Workloads have clients at
// all nodes, so some clients are always connected to the victim.
func forEachFault(t *testing.T, key string, test func(*scenario), extraFaults ...fault) {
	t.Parallel()
	for _, f := range append(extraFaults, killedLeader, killedFollower, isolatedLeader, unpluggedLeader, cutSlowLink, movedShard) {
		t.Run(f.name, func(t *testing.T) { runScenario(t, f, key, test) })
	}
}

// scenario is a cluster of three nodes, a fault, and the clients that run during the fault.
type scenario struct {
	*nodetest.Cluster
	fault
	t *testing.T

	// key selects the group that the fault targets.
	key string
	// leader and follower are the nodes that initially lead and follow in that group. If possible, follower is the
	// node that leads the other data group.
	leader, follower int
	// victim is the node that cannot serve during the fault, or -1.
	victim  int
	faultAt time.Time

	// ctx ends when the clients should stop.
	ctx     context.Context
	stop    context.CancelFunc
	clients sync.WaitGroup
}

const (
	nodes  = 3
	shards = 8
)

// runScenario runs a test in a new scenario.
func runScenario(t *testing.T, f fault, key string, test func(*scenario)) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Adjust = func(i int, o *node.Options) { o.EtcdListen = c.Etcd(i) }
		if f.hasZones {
			addInZones(c, "a", "b", "c")
		}
		c.Bootstrap(nodes, cluster.Shape{Shards: shards, Groups: 2, Hash: f.hash})
		c.WaitForPreferredLeaders = false // waiting for the leaders to settle would take half a minute after each fault
		c.SetDelay(f.delay)
		s := &scenario{Cluster: c, fault: f, t: t, key: key}
		s.ctx, s.stop = context.WithCancel(t.Context())
		defer s.finish()
		_, group := c.Locate(key)
		s.targetGroup(group)
		test(s)
	})
}

// targetGroup selects the group whose nodes the fault affects.
func (s *scenario) targetGroup(group uint64) {
	s.leader = s.Leader(group)
	s.follower = (s.leader + 1) % nodes
	s.victim = -1
	for _, key := range keyOfEachGroup(s.Cluster) {
		if other := s.LeaderOf(key); other != s.leader {
			s.follower = other
		}
	}
	if s.fault.victim != nil {
		s.victim = s.fault.victim(s)
	}
}

// scheduleFault sets the time of the fault, so that clients can time their calls around it. The time falls at a random
// point between two heartbeats. It is never a whole millisecond, because messages arrive at those times.
func (s *scenario) scheduleFault(delay time.Duration) {
	s.faultAt = time.Now().Add(delay + rand.N(callInterval).Truncate(time.Millisecond) + time.Millisecond/2)
}

// runFault injects the fault at its scheduled time, and undoes it after faultDuration.
func (s *scenario) runFault() {
	s.beginFault()
	s.endFault()
}

func (s *scenario) beginFault() {
	if time.Now().After(s.faultAt) {
		s.t.Fatalf("the test began its fault %v after the scheduled time", time.Since(s.faultAt))
	}
	sleepUntil(s.faultAt)
	s.inject(s)
}

// endFault undoes the fault once it has lasted for faultDuration, and waits until the cluster has settled.
func (s *scenario) endFault() {
	sleepUntil(s.faultAt.Add(faultDuration))
	s.undo(s)
	wait.WithinPromise(s.t, recoveryMax, s.CheckSettled)
}

// every calls f once per period until the scenario finishes. The calls are timed so that one is in flight when the
// fault begins.
func (s *scenario) every(period time.Duration, f func()) {
	anchor := s.faultAt.Add(-time.Millisecond - rand.N(4*time.Millisecond))
	s.clients.Go(func() {
		for {
			select {
			case <-s.ctx.Done():
				return
			case <-time.After(period - (time.Since(anchor)%period+period)%period):
				f()
			}
		}
	})
}

// atOffset calls f at the given offset from the start of the fault.
func (s *scenario) atOffset(offset time.Duration, f func()) {
	s.clients.Go(func() {
		sleepUntil(s.faultAt.Add(offset))
		f()
	})
}

// finish stops the clients, and waits for their last calls.
func (s *scenario) finish() {
	s.stop()
	s.clients.Wait()
}

// survivors returns the nodes that keep serving during the fault.
func (s *scenario) survivors() []int {
	return slices.DeleteFunc([]int{0, 1, 2}, func(i int) bool { return i == s.victim })
}

// formatFaultOffset formats a time relative to the start of the fault.
func (s *scenario) formatFaultOffset(t time.Time) string {
	return fmt.Sprintf("%+.3f s from the fault", t.Sub(s.faultAt).Seconds())
}

// keyOfEachGroup returns one key in each data group, in the order of the group IDs.
func keyOfEachGroup(c *nodetest.Cluster) (keys []string) {
	m := c.Map()
	for _, g := range m.Groups {
		for i := 0; g.Id != uint64(raft.ConfigGroup); i++ {
			if key := fmt.Sprintf("{%d}", i); m.Shards[cluster.ShardingOf(m).Shard([]byte(key))].Group == g.Id {
				keys = append(keys, key)
				break
			}
		}
	}
	return keys
}

func sleepUntil(t time.Time) { time.Sleep(time.Until(t)) }

func laterOf(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// maxDuration tracks the longest of several durations. It is safe for concurrent use.
type maxDuration struct {
	// mu guards the fields below.
	mu          sync.Mutex
	longest     time.Duration
	description string
}

func (l *maxDuration) record(d time.Duration, format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if d > l.longest || l.description == "" {
		l.longest, l.description = d, fmt.Sprintf(format, args...)
	}
}

// checkAtMost checks that the longest duration since its last call is within limit, and returns that duration.
func (l *maxDuration) checkAtMost(t *testing.T, limit time.Duration) time.Duration {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	took, description := l.longest, l.description
	l.longest, l.description = 0, ""
	switch {
	case description == "":
		t.Error("nothing was measured")
	case took > limit:
		t.Errorf("the longest duration is %v, but the limit is %v: %s", took, limit, description)
	default:
		t.Logf("%v of %v: %s", took, limit, description)
	}
	return took
}
