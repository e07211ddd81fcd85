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
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

const (
	// failoverMax is "a wait of one or two seconds" in docs/faults.md, Networks.
	failoverMax = 2 * time.Second
	// recoveryMax is the time after a fault in which all must serve again: docs/testing.md, Chaos.
	recoveryMax = 30 * time.Second
	// slowLink is the delay for which docs/faults.md, Networks, makes its promises too.
	slowLink = 50 * time.Millisecond
	// faultLasts is longer than the 2.5 s for which a node retries a Redis command.
	faultLasts = 3 * time.Second
	// pace is the time between two calls of a client.
	pace = 100 * time.Millisecond
)

// fault is something that happens to a scene, and ends later.
type fault struct {
	name         string
	strike, mend func(*scene)
	victim       func(*scene) int // the node that cannot serve meanwhile; nil: all can
	elects       bool             // the leader is lost
	deaf         bool             // the victim's clients hear nothing of it, not even that it is gone
	delay        time.Duration    // of all links between nodes, also before and after
	zoned        bool             // each node is in a zone of its own
}

func leader(s *scene) int   { return s.leader }
func follower(s *scene) int { return s.follower }

func kill(s *scene)    { s.Kill(s.victim) }
func restart(s *scene) { s.Start(s.victim) }
func isolate(s *scene) { s.Isolate(s.victim) }
func unplug(s *scene)  { s.Unplug(s.victim) }
func cutLink(s *scene) { s.Cut(s.leader, s.follower) }
func heal(s *scene)    { s.Heal() }
func move(s *scene)    { s.MoveShardOf(s.key) }

var (
	killedLeader     = fault{name: "killed-leader", strike: kill, mend: restart, victim: leader, elects: true}
	killedFollower   = fault{name: "killed-follower", strike: kill, mend: restart, victim: follower}
	isolatedLeader   = fault{name: "isolated-leader", strike: isolate, mend: heal, victim: leader, elects: true}
	isolatedFollower = fault{name: "isolated-follower", strike: isolate, mend: heal, victim: follower}
	unpluggedLeader  = fault{name: "unplugged-leader", strike: unplug, mend: heal, victim: leader, elects: true, deaf: true}
	cutSlowLink      = fault{name: "cut-slow-link", strike: cutLink, mend: heal, delay: slowLink}
	movedShard       = fault{name: "moved-shard", strike: move, mend: move}
)

// throughFaults runs a test once for each fault. Workloads have clients at all nodes, so a victim is
// also some client's own node.
func throughFaults(t *testing.T, key string, test func(*scene), more ...fault) {
	t.Parallel()
	for _, f := range append(more, killedLeader, killedFollower, isolatedLeader, unpluggedLeader, cutSlowLink, movedShard) {
		t.Run(f.name, func(t *testing.T) { play(t, f, key, test) })
	}
}

// scene is a cluster of three nodes, a fault, and the clients that go through it.
type scene struct {
	*nodetest.Cluster
	fault
	t *testing.T

	key              string // the fault aims at its group
	leader, follower int    // of that group at first. The follower leads the other group of data, if it can
	victim           int    // -1: none
	strikeAt         time.Time

	ctx     context.Context // ends when the clients should stop
	stop    context.CancelFunc
	clients sync.WaitGroup
}

const (
	nodes  = 3
	shards = 8
)

// play runs a test in a new scene.
func play(t *testing.T, f fault, key string, test func(*scene)) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Adjust = func(i int, o *node.Options) { o.EtcdListen = c.Etcd(i) }
		if f.zoned {
			addInZones(c, "a", "b", "c")
		}
		c.Found(nodes, cluster.Shape{Shards: shards, Groups: 2})
		c.LeadersRest = false // after a fault, that would cost half a minute
		c.Delay(f.delay)
		s := &scene{Cluster: c, fault: f, t: t, key: key}
		s.ctx, s.stop = context.WithCancel(t.Context())
		defer s.finish()
		_, group := c.Locate(key)
		s.aimAt(group)
		test(s)
	})
}

// aimAt chooses the group whose nodes the fault strikes.
func (s *scene) aimAt(group uint64) {
	s.leader = s.Leader(group)
	s.follower, s.victim = (s.leader+1)%nodes, -1
	for _, key := range keyOfEachGroup(s.Cluster) {
		if other := s.LeaderOf(key); other != s.leader {
			s.follower = other
		}
	}
	if s.fault.victim != nil {
		s.victim = s.fault.victim(s)
	}
}

// plan sets the time of the strike, so that clients can aim at it. It falls anywhere between the
// nodes' heartbeats, and never on the whole milliseconds at which messages arrive.
func (s *scene) plan(after time.Duration) {
	s.strikeAt = time.Now().Add(after + rand.N(pace).Truncate(time.Millisecond) + time.Millisecond/2)
}

// suffer lets the fault strike as planned, and ends it after faultLasts.
func (s *scene) suffer() {
	s.begin()
	s.end()
}

func (s *scene) begin() {
	if time.Now().After(s.strikeAt) {
		s.t.Fatalf("the test is %v late for its fault", time.Since(s.strikeAt))
	}
	sleepUntil(s.strikeAt)
	s.strike(s)
}

// end waits until the fault has lasted long enough, ends it, and waits until the cluster has settled.
func (s *scene) end() {
	sleepUntil(s.strikeAt.Add(faultLasts))
	s.mend(s)
	wait.Promised(s.t, recoveryMax, s.Unsettled)
}

// every calls f at a steady pace until the scene finishes. One call is under way at the strike.
func (s *scene) every(period time.Duration, f func()) {
	aimed := s.strikeAt.Add(-time.Millisecond - rand.N(4*time.Millisecond))
	s.clients.Go(func() {
		for {
			select {
			case <-s.ctx.Done():
				return
			case <-time.After(period - (time.Since(aimed)%period+period)%period):
				f()
			}
		}
	})
}

// at calls f at a time that counts from the strike.
func (s *scene) at(offset time.Duration, f func()) {
	s.clients.Go(func() {
		sleepUntil(s.strikeAt.Add(offset))
		f()
	})
}

// finish stops the clients, and waits for their last calls.
func (s *scene) finish() {
	s.stop()
	s.clients.Wait()
}

// spared lists the nodes that serve all the time.
func (s *scene) spared() []int {
	return slices.DeleteFunc([]int{0, 1, 2}, func(i int) bool { return i == s.victim })
}

// when describes a time for a message.
func (s *scene) when(t time.Time) string {
	return fmt.Sprintf("%+.3f s from the strike", t.Sub(s.strikeAt).Seconds())
}

// keyOfEachGroup returns a key for each group of data, in the order of their IDs.
func keyOfEachGroup(c *nodetest.Cluster) (keys []string) {
	m := c.Map()
	for _, g := range m.Groups {
		for i := 0; g.Id != uint64(raft.ConfigGroup); i++ {
			if key := fmt.Sprintf("{%d}", i); m.Shards[shardmap.Shard([]byte(key), len(m.Shards))].Group == g.Id {
				keys = append(keys, key)
				break
			}
		}
	}
	return keys
}

func sleepUntil(t time.Time) { time.Sleep(time.Until(t)) }

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// longest keeps the longest of some times. It is safe for concurrent use.
type longest struct {
	mu   sync.Mutex // guards what follows
	time time.Duration
	what string
}

func (l *longest) note(d time.Duration, format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if d > l.time || l.what == "" {
		l.time, l.what = d, fmt.Sprintf(format, args...)
	}
}

// atMost checks the longest time since its last call, and returns it.
func (l *longest) atMost(t *testing.T, limit time.Duration) time.Duration {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	took, what := l.time, l.what
	l.time, l.what = 0, ""
	switch {
	case what == "":
		t.Error("nothing was measured")
	case took > limit:
		t.Errorf("%v, but the limit is %v: %s", took, limit, what)
	default:
		t.Logf("%v of %v: %s", took, limit, what)
	}
	return took
}
