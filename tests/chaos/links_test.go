//go:build chaos

package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// These constants set the timing of TestLinks.
const (
	// Each cut lasts between holdMin and holdMax.
	holdMin = 2500 * time.Millisecond
	holdMax = 8 * time.Second
	// probePause is the average pause between two commands of a client.
	probePause = 100 * time.Millisecond
)

// TestLinks cuts one link between two nodes at a time, while all links are slow. Redis clients at every node read and
// write a key in every shard, and also write pairs of keys with MSET. All commands must succeed during and after the
// cut. The test logs how long they waited.
func TestLinks(t *testing.T) {
	seed := chosenSeed()
	replay := fmt.Sprintf("make run NAME=chaos-links ARGS='-duration %v -nodes %d -delay %v -chaos.seed %d'", *duration, *nodes, *linkDelay, seed)
	r := newRunner(t, clusterOptions{nodes: *nodes, network: "proxies"}, replay)
	allNodes := r.nodesStartingWith(0)
	r.must(r.delay(allNodes, allNodes, *linkDelay))
	v := newProbers(r)
	defer v.close()
	random := rand.New(rand.NewPCG(seed, 0))
	cuts := 0
	for end := time.Now().Add(*duration); time.Now().Before(end) && !r.failed(); {
		if r.epoch == nil {
			r.startEpoch()
		}
		order := random.Perm(len(allNodes))
		hold := holdMin + time.Duration(random.Int64N(int64(holdMax-holdMin)))
		v.cutAndHeal(order[:1], order[1:2], hold)
		cuts++
		if cuts%roundsPerEpoch == 0 {
			r.checkEpoch()
		}
	}
	if r.epoch != nil {
		r.checkEpoch()
	}
	v.close()
	if !r.failed() {
		r.finish()
	}
	r.summary(t, fmt.Sprintf("%d nodes, links with a delay of %v, seed %d, %s: %d cuts\n  longest wait  %v after a cut, %v after healing, %v while no link was cut; %v for a command (%s)",
		*nodes, *linkDelay, seed, time.Since(r.began).Round(time.Second), cuts, v.afterCut, v.afterHeal, v.noCut, v.longest.Round(time.Millisecond), v.longestName))
}

// probers is a set of Redis clients at all nodes that continuously use a key in every shard.
type probers struct {
	runner  *runner
	stop    context.CancelFunc
	running sync.WaitGroup
	// ctx ends when stop is called.
	ctx context.Context

	// These fields hold the longest time until all clients had a success: with no cut, after a cut, and after healing.
	noCut, afterCut, afterHeal time.Duration

	// mu guards the fields below.
	mu      sync.Mutex
	probers []*prober
	// longest is the duration of the slowest command, including its retries. longestName names its prober.
	longest     time.Duration
	longestName string
}

// prober repeats one command.
type prober struct {
	name string
	send func(ctx context.Context, value string) error
	// measuredFrom is the start of the current measurement.
	measuredFrom time.Time
	// waited is the longest time that a command has taken, not counting any time before measuredFrom.
	waited time.Duration
	// served is true once a command that began after measuredFrom has succeeded.
	served bool
	// err is the result of the latest attempt.
	err error
}

func newProbers(r *runner) *probers {
	ctx, stop := context.WithCancel(context.Background())
	v := &probers{runner: r, ctx: ctx, stop: stop}
	for i, n := range r.cluster.Nodes {
		rdb := r.cluster.redisClient(i, len(r.probes)+1)
		for shard, key := range r.probes {
			v.add(fmt.Sprintf("shard %d at %s", shard, n.Name), func(ctx context.Context, value string) error {
				if rand.IntN(2) == 0 {
					return rdb.Set(ctx, key, value, 0).Err()
				}
				if err := rdb.Get(ctx, key).Err(); !errors.Is(err, redis.Nil) {
					return err
				}
				return nil
			})
		}
		v.add("MSET at "+n.Name, func(ctx context.Context, value string) error {
			shardOrder := rand.Perm(len(r.probes)) // mostly in different groups
			return rdb.MSet(ctx, r.probes[shardOrder[0]], value, r.probes[shardOrder[1]], value).Err()
		})
	}
	return v
}

func (v *probers) add(name string, send func(context.Context, string) error) {
	ctx, p := v.ctx, &prober{name: name, send: send}
	v.probers = append(v.probers, p)
	v.running.Go(func() {
		for ctx.Err() == nil {
			v.retry(ctx, p)
			sleep(ctx, probePause/2+rand.N(probePause))
		}
	})
}

// retry repeats a command until it succeeds.
func (v *probers) retry(ctx context.Context, p *prober) {
	firstAttemptAt := time.Now()
	for ctx.Err() == nil {
		began := time.Now()
		opCtx, cancel := context.WithTimeout(ctx, opTimeout)
		err := p.send(opCtx, began.Format(time.RFC3339Nano))
		cancel()
		now := time.Now()
		v.mu.Lock()
		p.err = err
		if err == nil && !p.served {
			p.waited = max(p.waited, now.Sub(later(firstAttemptAt, p.measuredFrom)))
			p.served = began.After(p.measuredFrom)
		}
		if took := now.Sub(firstAttemptAt); took > v.longest && ctx.Err() == nil {
			v.longest, v.longestName = took, p.name
		}
		v.mu.Unlock()
		if err == nil {
			return
		}
		sleep(ctx, 20*time.Millisecond)
	}
}

// waitServed waits until every client has completed a command that began after the call. It returns the longest time
// that any command has taken since the call.
func (v *probers) waitServed(when string) (longest time.Duration) {
	v.mu.Lock()
	for _, p := range v.probers {
		p.measuredFrom = time.Now()
		p.waited = 0
		p.served = false
	}
	v.mu.Unlock()
	v.runner.must(wait.Poll(wait.Deadline, func() error {
		v.mu.Lock()
		defer v.mu.Unlock()
		for _, p := range v.probers {
			if !p.served {
				return fmt.Errorf("%s, %s is not served: %v", when, p.name, p.err)
			}
			longest = max(longest, p.waited.Round(time.Millisecond))
		}
		return nil
	}))
	return longest
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// cutAndHeal cuts the link between two nodes for holdTime, or until all clients are served if that takes longer.
func (v *probers) cutAndHeal(a, b []int, holdTime time.Duration) {
	r := v.runner
	link := r.names(a) + "|" + r.names(b)
	v.noCut = max(v.noCut, v.waitServed("while no link is cut"))

	begin := time.Now()
	r.must(r.split(a, b))
	r.injected["cut"]++
	took := v.waitServed("after " + link + " was cut")
	r.logEvent("cut", link, fmt.Sprint("clients waited for up to ", took))
	v.afterCut = max(v.afterCut, took)
	r.wait(time.Until(begin.Add(holdTime)))
	v.waitServed("while " + link + " stays cut")

	r.must(r.rejoin(a, b))
	took = v.waitServed("after " + link + " was healed")
	r.logEvent("healed", link, fmt.Sprint("clients waited for up to ", took))
	v.afterHeal = max(v.afterHeal, took)
	if took > r.longestRecovery {
		r.longestRecovery, r.slowestFault = took, "a cut of "+link
	}
	r.checkMemory()
}

// close stops all probers and waits for them.
func (v *probers) close() {
	v.stop()
	v.running.Wait()
}
