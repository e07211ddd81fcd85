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
	// killMax is the limit for a wait after kill -9, in virtual time. docs/perf.md, Failover, has the waits on a real
	// machine.
	killMax = 297 * time.Millisecond
	// stopMax is the limit for a wait after SIGTERM.
	stopMax = 23 * time.Millisecond
	// silentMax is failoverMax for a Go client whose node stops responding. The client waits two seconds for that node
	// (docs/reference/routing.md, Retries), and then needs a few round trips to other nodes.
	silentMax = failoverMax + 20*memnet.Latency
	// rollingRestartMax is the limit for a rolling restart. The docs promise only "at most a short wait". The wait must
	// not include any of the product's timeouts, and the shortest of those is the election timeout of 250 ms.
	rollingRestartMax = 200 * time.Millisecond
	// healedMax is the longest wait after a slow link has come back (tests/chaos/doc.go).
	healedMax = 5 * time.Second
)

// waitMeter is a set of clients that measure how long their calls take. No call may fail.
type waitMeter struct {
	*scenario
	maxDuration
	// keys has one key in each group.
	keys []string
}

func newWaitMeter(s *scenario) *waitMeter {
	return &waitMeter{scenario: s, keys: keyOfEachGroup(s.Cluster)}
}

func (g *waitMeter) measure(description string, call func() error) {
	g.every(callInterval, func() {
		began := time.Now()
		if err := call(); err != nil {
			g.t.Errorf("%s, begun %s, has failed after %v: %v", description, g.formatFaultOffset(began), time.Since(began), err)
		}
		g.record(time.Since(began), "%s, begun %s", description, g.formatFaultOffset(began))
	})
}

// withCountCheck wraps the function increment in a check that each call counts exactly once.
func withCountCheck(increment func() (any, error)) func() error {
	n := 0
	return func() error {
		got, err := increment()
		n++
		if err == nil && fmt.Sprint(got) != fmt.Sprint(n) {
			return fmt.Errorf("increment number %d returned %v", n, got)
		}
		return err
	}
}

// measureRedis increments a key of each group at a node.
func (g *waitMeter) measureRedis(node int) {
	for _, key := range g.keys {
		c := connTo(g.Cluster, node)
		g.measure(fmt.Sprintf("INCR %s at %v", key, c), withCountCheck(func() (any, error) { return c.do("INCR", key+c.String()) }))
	}
}

// measureGoClient increments a key of each group with a client that knows all nodes.
func (g *waitMeter) measureGoClient(kv *client.Client) {
	for _, key := range g.keys {
		g.measure("Incr "+key+" of a Go client", withCountCheck(func() (any, error) { return kv.Incr(g.t.Context(), key+"go", 1) }))
	}
}

// measureWorker pushes jobs at one node to a client that blocks for them at another.
func (g *waitMeter) measureWorker(from, to int) {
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

// TestWaits measures how long Go clients, and Redis clients of surviving nodes, wait during and after a fault.
func TestWaits(t *testing.T) {
	t.Parallel()
	stop := func(s *scenario) { s.Stop(s.victim) }
	checkWaits(t, killedLeader, killMax, killMax)
	checkWaits(t, fault{name: "stopped-leader", inject: stop, undo: restart, victim: leader}, stopMax, stopMax)
	checkWaits(t, unpluggedLeader, failoverMax, failoverMax)
	checkWaits(t, isolatedLeader, failoverMax, failoverMax)
	checkWaits(t, cutSlowLink, failoverMax, healedMax)
}

// checkWaits checks the longest wait of a call during a fault, and after the fault has been undone.
func checkWaits(t *testing.T, f fault, limitDuring, limitAfter time.Duration) {
	t.Run(f.name, func(t *testing.T) {
		runScenario(t, f, "{key}", func(s *scenario) {
			redisClients, goClients := newWaitMeter(s), newWaitMeter(s)
			s.scheduleFault(3*callInterval + 10*s.delay)
			goClients.measureGoClient(s.Client())
			for _, i := range s.survivors() {
				redisClients.measureRedis(i)
			}
			s.beginFault()
			sleepUntil(s.faultAt.Add(faultDuration))
			redisClients.checkAtMost(s.t, limitDuring)
			if s.isSilent {
				limitDuring = silentMax
			}
			goClients.checkAtMost(s.t, limitDuring)
			s.endFault()
			time.Sleep(time.Second)
			s.finish()
			redisClients.checkAtMost(s.t, limitAfter)
			goClients.checkAtMost(s.t, limitAfter)
		})
	})
}

// TestWorkersWaitLikeOthers checks that a client that blocks in BLPOP gets each job during a fault. The docs give no
// separate limit for it, so the general one applies.
func TestWorkersWaitLikeOthers(t *testing.T) { checkWorkers(t, killedLeader) }

func checkWorkers(t *testing.T, faults ...fault) {
	t.Parallel()
	for _, f := range faults {
		t.Run(f.name, func(t *testing.T) {
			runScenario(t, f, "{key}", func(s *scenario) {
				g := newWaitMeter(s)
				s.scheduleFault(3 * callInterval)
				g.measureWorker(s.survivors()[0], s.survivors()[1])
				s.runFault()
				s.finish()
				g.checkAtMost(s.t, failoverMax)
			})
		})
	}
}

// TestARollingRestart stops and starts each node in turn, while a shard moves.
func TestARollingRestart(t *testing.T) {
	runScenario(t, fault{}, "{key}", func(s *scenario) {
		kv := s.Client()
		for i := range nodes {
			s.ctx, s.stop = context.WithCancel(s.t.Context())
			s.victim = i
			g := newWaitMeter(s)
			for k := range g.keys {
				g.keys[k] += fmt.Sprint(i)
			}
			g.keys = append(g.keys, fmt.Sprint(s.key, i))
			s.scheduleFault(callInterval)
			g.measureGoClient(kv)
			g.measureRedis(s.survivors()[0])
			sleepUntil(s.faultAt)
			s.Stop(i)
			move(s)
			s.Start(i)
			s.Settle()
			move(s)
			s.finish()
			g.checkAtMost(s.t, rollingRestartMax)
		}
	})
}

// TestThePauseOfAMove limits, in virtual time, how long a move interrupts clients that write to the shard continuously.
func TestThePauseOfAMove(t *testing.T) {
	const unservedMax, waitMax = 17 * time.Millisecond, 22 * time.Millisecond
	runScenario(t, fault{}, "{key}", func(s *scenario) {
		var waits, unservedTimes maxDuration
		s.faultAt = time.Now()
		for i := range nodes {
			c := s.dial(i)
			increment := withCountCheck(func() (any, error) { return c.do("INCR", s.key+c.String()) })
			s.checkServed(c, increment()) // a session's first write takes longer
			s.every(time.Millisecond, func() {
				began := time.Now()
				s.checkServed(c, increment())
				waits.record(time.Since(began), "INCR at %v", c)
			})
		}
		for n := range 2 {
			unservedTimes.record(time.Duration(s.MoveShardOf(s.key).PauseUs)*time.Microsecond, "nobody served the shard in move %d", n)
		}
		s.finish()
		unservedTimes.checkAtMost(s.t, unservedMax)
		waits.checkAtMost(s.t, waitMax)
	})
}

// TestAnIsolatedFollowerChangesNoLeader checks "nothing; the leader stays" in docs/reference/faults.md, Networks.
func TestAnIsolatedFollowerChangesNoLeader(t *testing.T) {
	runScenario(t, isolatedFollower, "{key}", func(s *scenario) {
		victim, groupsBefore := s.ID(s.victim), s.Status().Groups
		c := s.dial(s.leader)
		g := newWaitMeter(s)
		s.scheduleFault(3 * callInterval)
		g.measure("INCR", withCountCheck(func() (any, error) { return c.do("INCR", s.key) }))
		s.runFault()
		time.Sleep(2 * time.Second)
		s.finish()
		g.checkAtMost(s.t, stopMax)
		for i, after := range s.Status().Groups {
			if b := groupsBefore[i]; b.LeaderNode != victim && (after.LeaderNode != b.LeaderNode || after.Term != b.Term) {
				s.t.Errorf("node %d led group %d in term %d, and now node %d does in term %d", b.LeaderNode, b.Id, b.Term, after.LeaderNode, after.Term)
			}
		}
	})
}
