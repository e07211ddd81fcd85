package virtual

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/history"
	"github.com/flotilla-kv/flotilla/internal/ops/history/redisport"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
)

// TestRedisHistories checks that the replies of all Redis ports are linearizable during each fault. The clients mostly
// send one command at a time, which a node may serve from its own replica. Their pipelines check that a read sees the
// write before it in the same packet. An unplugged node stands for a paused one: the commands of its clients arrive
// when the fault ends, together with the messages that it has missed. make run NAME=slots runs the test with the other
// hash.
func TestRedisHistories(t *testing.T) {
	faults := []fault{isolatedFollower, isolatedLeader, movedShard, unpluggedLeader, killedLeader}
	runScenario(t, fault{}, "{history}", func(s *scenario) { checkRedisHistory(s, faults, 2*nodes, 60*time.Millisecond) })
}

// checkRedisHistory records one history during several faults, one after the other. pause is the time between two
// requests of a client.
func checkRedisHistory(s *scenario, faults []fault, clientCount int, pause time.Duration) {
	t := s.t
	s.SetSetting("balancing", "off") // The planner must not move the shard while the test does.
	m, err := s.Client().WaitMap(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	ports := redisport.Find(t.Context(), m, remote.Server{Connect: s.Dial})
	clients := redisport.NewClients(ports, clientCount)
	defer clients.Close()
	h, faultTimes := checkHistoryDuring(s, faults, clients.Callers, pause)
	recoveredAfter := faultTimes[len(faults)]
	for _, p := range ports {
		if !slices.ContainsFunc(h.Ops, func(op history.Op) bool {
			return op.Route == p.Route() && op.Kind.IsRead() && op.Begin > recoveredAfter
		}) {
			t.Errorf("%s has answered no read after the faults (error at the start: %v)", p.Node.Name, p.Err)
		}
	}
}

// checkHistoryDuring records the history of some callers, which must be linearizable. faultTimes says when each fault
// began, and then when the cluster had recovered from the last one.
func checkHistoryDuring(s *scenario, faults []fault, callers []history.Caller, pause time.Duration) (h *history.History, faultTimes []time.Duration) {
	t := s.t
	// The timeout outlasts the fault, so a client gets the reply to a command that it has sent during a pause.
	plan := history.Plan{
		Callers: callers, Keys: 2, Duration: time.Hour, OpTimeout: 2 * faultDuration,
		Pause: pause, Prefix: s.key, Seed: rand.Uint64(),
	}
	began := time.Now()
	s.clients.Go(func() { h = history.Record(s.ctx, nil, plan) })
	for _, f := range faults {
		s.fault = f
		_, group := s.Locate(s.key)
		s.targetGroup(group)
		s.scheduleFault(time.Second / 2)
		t.Logf("%v: %s, with the leader %s", s.faultAt.Sub(began), f.name, s.Nodes[s.leader].Name)
		faultTimes = append(faultTimes, s.faultAt.Sub(began))
		s.runFault()
	}
	faultTimes = append(faultTimes, time.Since(began))
	time.Sleep(readTimeout) // A command from the time of the fault may take this long.
	s.finish()

	if finding := history.Check(h, time.Hour); finding.Verdict != history.Linearizable {
		t.Fatalf("the history of %s is %s. Its last operations:\n%s", finding.Key, finding.Verdict, finding.LastOps())
	}
	t.Logf("%d operations, %d unknown, %d failed; the last error: %v", len(h.Ops), h.UnknownCount(), h.Failed, h.CallerError)
	return h, faultTimes
}
