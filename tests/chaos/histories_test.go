//go:build chaos

package chaos

import (
	"context"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/ops/history"
	"github.com/flotilla-kv/flotilla/internal/ops/history/redisport"
	"github.com/flotilla-kv/flotilla/internal/redis/remote"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// TestRedisHistories checks that the replies of all Redis ports are linearizable, with each hash. The clients mostly
// send one command at a time. The keys' shard moves before each fault, and each fault hits its leader or a follower.
func TestRedisHistories(t *testing.T) {
	for _, hash := range []string{"xxhash", "slots"} {
		t.Run(hash, func(t *testing.T) {
			r := newRunner(t, clusterOptions{nodes: 3, hash: hash}, "go test -tags chaos ./tests/chaos -count=1 -v -run TestRedisHistories/"+hash+" -chaos.network "+*networkKind)
			for _, name := range []string{"pause", "isolate", "kill"} {
				r.checkRedisHistory(name, "leader")
				r.checkRedisHistory(name, "follower")
			}
			if !r.failed() {
				r.finish()
			}
		})
	}
}

// historyFaultDuration is longer than an election, so that the other nodes write while the victim is away.
const historyFaultDuration = 3 * time.Second

// checkRedisHistory records and checks a history during a move and a fault. role is "leader" or "follower".
func (r *runner) checkRedisHistory(faultName, role string) {
	if r.failed() {
		return
	}
	name := faultName + "-" + role
	prefix := "{" + name + "}"
	ctx, stop := context.WithTimeout(context.Background(), epochMax)
	defer stop()
	if !r.must(wait.Poll(wait.Deadline, r.cluster.CheckSettled)) {
		return
	}
	m, err := r.clients.store.WaitMap(ctx)
	if !r.must(err) {
		return
	}
	ports := redisport.Find(ctx, m, remote.Server{Connect: r.cluster.Dial})
	clients := redisport.NewClients(ports, 4*len(ports))
	defer clients.Close()
	// The timeout outlasts the fault, so a client gets the reply to a command that it has sent during a pause.
	plan := history.Plan{
		Callers: clients.Callers, Keys: 4, Duration: epochMax, OpTimeout: 3 * historyFaultDuration, Pause: thinkTime,
		Prefix: prefix, Seed: rand.Uint64(),
	}
	recorded := make(chan *history.History, 1)
	go func() { recorded <- history.Record(ctx, nil, plan) }()

	r.cluster.MoveShardOf(prefix)
	victim := r.cluster.LeaderOf(prefix)
	if role == "follower" {
		victim = (victim + 1) % len(ports)
	}
	f := fault{kind: kindNamed(faultName), order: r.nodesStartingWith(victim), amount: int(historyFaultDuration.Milliseconds())}
	r.withFault(f, func() {
		if faultName != "pause" { // A pause has already lasted for its amount.
			r.wait(historyFaultDuration)
		}
	})
	stop()
	h := <-recorded
	r.must(checkLinearizable(h, name, r.dir))
	answers := h.AnswersByRoute()
	r.t.Logf("%s: answers %v, %d unknown, %d failed", name, answers, h.UnknownCount(), h.Failed)
	for _, p := range ports {
		if answers[p.Route()] == 0 {
			r.problem("%s: %s has answered nothing (error at the start: %v)", name, p.Node.Name, p.Err)
		}
	}
}
