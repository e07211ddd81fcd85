package virtual

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/memnet"
)

const (
	// killMax is the longest wait after kill -9 in docs/perf.md, Failover.
	killMax = 297 * time.Millisecond
	// stopMax is the longest wait after SIGTERM there.
	stopMax = 23 * time.Millisecond
	// silentMax is failoverMax for a Go client whose node falls silent. It gives that node the two seconds
	// (docs/architecture.md, What happens when a node dies), and then needs some round trips to others.
	silentMax = failoverMax + 20*memnet.Latency
	// rollMax is for a rolling restart. The docs give no figure, only "at most a short wait". No timeout of
	// the product may be part of it, and the shortest is that of an election, 250 ms.
	rollMax = 200 * time.Millisecond
	// healedMax is the longest wait after a slow link has come back: docs/testing.md, Chaos.
	healedMax = 5 * time.Second
)

// gauges are clients that measure how long their calls take. No call may fail.
type gauges struct {
	*scene
	longest
	keys []string // one of each group
}

func newGauges(s *scene) *gauges { return &gauges{scene: s, keys: keyOfEachGroup(s.Cluster)} }

func (g *gauges) measure(what string, call func() error) {
	g.every(pace, func() {
		began := time.Now()
		if err := call(); err != nil {
			g.t.Errorf("%s, begun %s, has failed after %v: %v", what, g.when(began), time.Since(began), err)
		}
		g.note(time.Since(began), "%s, begun %s", what, g.when(began))
	})
}

// counting returns a call that checks that each increment counts once.
func counting(increment func() (any, error)) func() error {
	n := 0
	return func() error {
		got, err := increment()
		if n++; err == nil && fmt.Sprint(got) != fmt.Sprint(n) {
			return fmt.Errorf("increment %d got %v", n, got)
		}
		return err
	}
}

// redis increments a key of each group at a node.
func (g *gauges) redis(node int) {
	for _, key := range g.keys {
		c := connTo(g.Cluster, node)
		g.measure(fmt.Sprintf("INCR %s at %v", key, c), counting(func() (any, error) { return c.do("INCR", key+c.String()) }))
	}
}

// goClient increments a key of each group with a client that knows all nodes.
func (g *gauges) goClient(kv *client.Client) {
	for _, key := range g.keys {
		g.measure("Incr "+key+" of a Go client", counting(func() (any, error) { return kv.Incr(g.t.Context(), key+"go", 1) }))
	}
}

// worker hands a job from one node to a client that waits for it at another.
func (g *gauges) worker(from, to int) {
	producer, worker, n := connTo(g.Cluster, from), connTo(g.Cluster, to), 0
	g.measure(fmt.Sprintf("a job from %v to %v", producer, worker), func() error {
		n++
		if err := worker.send("BLPOP", g.key+"jobs", 0); err != nil {
			return err
		}
		if _, err := producer.do("RPUSH", g.key+"jobs", n); err != nil {
			return err
		}
		job, err := worker.receive(recoveryMax)
		if err == nil && job.([]any)[1] != fmt.Sprint(n) {
			return fmt.Errorf("got %v in place of job %d", job, n)
		}
		return err
	})
}

// TestWaits: how long Go clients, and Redis clients of other nodes, wait during a fault and after it.
func TestWaits(t *testing.T) {
	t.Parallel()
	stop := func(s *scene) { s.Stop(s.victim) }
	waits(t, killedLeader, killMax, killMax)
	waits(t, fault{name: "stopped-leader", strike: stop, mend: restart, victim: leader}, stopMax, stopMax)
	waits(t, unpluggedLeader, failoverMax, failoverMax)
	waits(t, isolatedLeader, failoverMax, failoverMax)
	waits(t, cutSlowLink, failoverMax, healedMax)
}

func waits(t *testing.T, f fault, during, after time.Duration) {
	t.Run(f.name, func(t *testing.T) {
		play(t, f, "{key}", func(s *scene) {
			inRedis, inGo := newGauges(s), newGauges(s)
			s.plan(3*pace + 10*s.delay)
			inGo.goClient(s.Client())
			for _, i := range s.spared() {
				inRedis.redis(i)
			}
			s.begin()
			sleepUntil(s.strikeAt.Add(faultLasts))
			inRedis.atMost(s.t, during)
			if s.deaf {
				during = silentMax
			}
			inGo.atMost(s.t, during)
			s.end()
			time.Sleep(time.Second)
			s.finish()
			inRedis.atMost(s.t, after)
			inGo.atMost(s.t, after)
		})
	})
}

// TestWorkersWaitLikeOthers: a client in BLPOP gets each job through a fault. The docs give no figure
// for it but that of any command.
func TestWorkersWaitLikeOthers(t *testing.T) { workers(t, killedLeader) }

func workers(t *testing.T, faults ...fault) {
	t.Parallel()
	for _, f := range faults {
		t.Run(f.name, func(t *testing.T) {
			play(t, f, "{key}", func(s *scene) {
				g := newGauges(s)
				s.plan(3 * pace)
				g.worker(s.spared()[0], s.spared()[1])
				s.suffer()
				s.finish()
				g.atMost(s.t, failoverMax)
			})
		})
	}
}

// TestARollingRestart: each node in turn is stopped and started, while a shard moves.
func TestARollingRestart(t *testing.T) {
	play(t, fault{}, "{key}", func(s *scene) {
		kv := s.Client()
		for i := range nodes {
			s.ctx, s.stop = context.WithCancel(s.t.Context())
			s.victim = i
			g := newGauges(s)
			for k := range g.keys {
				g.keys[k] += fmt.Sprint(i)
			}
			g.keys = append(g.keys, fmt.Sprint(s.key, i))
			s.plan(pace)
			g.goClient(kv)
			g.redis(s.spared()[0])
			sleepUntil(s.strikeAt)
			s.Stop(i)
			move(s)
			s.Start(i)
			s.Settle()
			move(s)
			s.finish()
			g.atMost(s.t, rollMax)
		}
	})
}

// TestThePauseOfAMove: docs/perf.md, Moving shards. Clients write to the shard without a pause.
func TestThePauseOfAMove(t *testing.T) {
	const unservedMax, waitMax = 17 * time.Millisecond, 22 * time.Millisecond
	play(t, fault{}, "{key}", func(s *scene) {
		var waits, unserved longest
		s.strikeAt = time.Now()
		for i := range nodes {
			c := s.dial(i)
			increment := counting(func() (any, error) { return c.do("INCR", s.key+c.String()) })
			s.served(c, increment()) // a session's first write takes longer
			s.every(time.Millisecond, func() {
				began := time.Now()
				s.served(c, increment())
				waits.note(time.Since(began), "INCR at %v", c)
			})
		}
		for n := range 2 {
			unserved.note(time.Duration(s.MoveShardOf(s.key).PauseUs)*time.Microsecond, "nobody served the shard in move %d", n)
		}
		s.finish()
		unserved.atMost(s.t, unservedMax)
		waits.atMost(s.t, waitMax)
	})
}

// TestAnIsolatedFollowerChangesNoLeader: "nothing; the leader stays" in docs/faults.md, Networks.
func TestAnIsolatedFollowerChangesNoLeader(t *testing.T) {
	play(t, isolatedFollower, "{key}", func(s *scene) {
		victim, before := s.ID(s.victim), s.Status().Groups
		c := s.dial(s.leader)
		g := newGauges(s)
		s.plan(3 * pace)
		g.measure("INCR", counting(func() (any, error) { return c.do("INCR", s.key) }))
		s.suffer()
		time.Sleep(2 * time.Second)
		s.finish()
		g.atMost(s.t, stopMax)
		for i, after := range s.Status().Groups {
			if b := before[i]; b.LeaderNode != victim && (after.LeaderNode != b.LeaderNode || after.Term != b.Term) {
				s.t.Errorf("node %d led group %d in term %d, and now node %d does in term %d", b.LeaderNode, b.Id, b.Term, after.LeaderNode, after.Term)
			}
		}
	})
}
