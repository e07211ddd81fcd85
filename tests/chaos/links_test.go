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
	s := chosenSeed()
	replay := fmt.Sprintf("make chaos-links DURATION=%v NODES=%d DELAY=%v SEED=%d", *duration, *nodes, *linkDelay, s)
	r := newRunner(t, clusterOptions{nodes: *nodes, network: "proxies"}, replay)
	all := r.order(0)
	r.must(r.delay(all, all, *linkDelay))
	v := newProbers(r)
	defer v.close()
	random := rand.New(rand.NewPCG(s, 0))
	cuts := 0
	for end := time.Now().Add(*duration); time.Now().Before(end) && !r.failed(); {
		if r.epoch == nil {
			r.startEpoch()
		}
		order := random.Perm(len(all))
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
		*nodes, *linkDelay, s, time.Since(r.began).Round(time.Second), cuts, v.afterCut, v.afterHeal, v.noCut, v.longest.Round(time.Millisecond), v.longestAt))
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
	mu  sync.Mutex
	all []*prober
	// longest is the duration of the slowest command, including its retries. longestAt names its prober.
	longest   time.Duration
	longestAt string
}

// prober repeats one command.
type prober struct {
	name string
	do   func(ctx context.Context, value string) error
	// since is the start of the current measurement.
	since time.Time
	// waited is the longest time after since that a command has taken.
	waited time.Duration
	// served is true once a command that began after since has succeeded.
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
			some := rand.Perm(len(r.probes)) // mostly in different groups
			return rdb.MSet(ctx, r.probes[some[0]], value, r.probes[some[1]], value).Err()
		})
	}
	return v
}

func (v *probers) add(name string, do func(context.Context, string) error) {
	ctx, one := v.ctx, &prober{name: name, do: do}
	v.all = append(v.all, one)
	v.running.Go(func() {
		for ctx.Err() == nil {
			v.retry(ctx, one)
			sleep(ctx, probePause/2+rand.N(probePause))
		}
	})
}

// retry repeats a command until it succeeds.
func (v *probers) retry(ctx context.Context, one *prober) {
	wanted := time.Now()
	for ctx.Err() == nil {
		began := time.Now()
		opCtx, cancel := context.WithTimeout(ctx, opTimeout)
		err := one.do(opCtx, began.Format(time.RFC3339Nano))
		cancel()
		now := time.Now()
		v.mu.Lock()
		one.err = err
		if err == nil && !one.served {
			one.waited = max(one.waited, now.Sub(later(wanted, one.since)))
			one.served = began.After(one.since)
		}
		if took := now.Sub(wanted); took > v.longest && ctx.Err() == nil {
			v.longest, v.longestAt = took, one.name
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
	for _, one := range v.all {
		one.since = time.Now()
		one.waited = 0
		one.served = false
	}
	v.mu.Unlock()
	v.runner.must(wait.Poll(wait.Deadline, func() error {
		v.mu.Lock()
		defer v.mu.Unlock()
		for _, one := range v.all {
			if !one.served {
				return fmt.Errorf("%s, %s is not served: %v", when, one.name, one.err)
			}
			longest = max(longest, one.waited.Round(time.Millisecond))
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

// cutAndHeal cuts the link between two nodes for hold, or until all clients are served if that takes longer.
func (v *probers) cutAndHeal(a, b []int, hold time.Duration) {
	r := v.runner
	link := r.names(a) + "|" + r.names(b)
	v.noCut = max(v.noCut, v.waitServed("while no link is cut"))

	begin := time.Now()
	r.must(r.split(a, b))
	r.injected["cut"]++
	took := v.waitServed("after " + link + " was cut")
	r.logEvent("cut", link, fmt.Sprint("clients waited for up to ", took))
	v.afterCut = max(v.afterCut, took)
	r.wait(time.Until(begin.Add(hold)))
	v.waitServed("while " + link + " stays cut")

	r.must(errors.Join(r.each(a, b, r.cluster.network.join), r.each(b, a, r.cluster.network.join)))
	took = v.waitServed("after " + link + " was healed")
	r.logEvent("healed", link, fmt.Sprint("clients waited for up to ", took))
	v.afterHeal = max(v.afterHeal, took)
	if took > r.longest {
		r.longest, r.slowest = took, "a cut of "+link
	}
	r.checkMemory()
}

// close stops all probers and waits for them.
func (v *probers) close() {
	v.stop()
	v.running.Wait()
}
