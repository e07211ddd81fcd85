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

// How TestLinks breaks links.
const (
	holdMin    = 2500 * time.Millisecond // of a cut
	holdMax    = 8 * time.Second
	probePause = 100 * time.Millisecond // between two commands of a client
)

// TestLinks cuts one link between two nodes at a time, while all links are slow. Redis clients of every node read
// and write a key of every shard, each by itself and several together. All must succeed while the link is cut,
// and after that. The test logs how long they waited.
func TestLinks(t *testing.T) {
	s := chosenSeed()
	replay := fmt.Sprintf("make chaos-links DURATION=%v NODES=%d DELAY=%v SEED=%d", *duration, *nodes, *linkDelay, s)
	r := newRunner(t, clusterOptions{nodes: *nodes, network: "proxies"}, replay)
	all := r.order(0)
	r.must(r.delay(all, all, *linkDelay))
	v := newVisitors(r)
	defer v.leave()
	random := rand.New(rand.NewPCG(s, 0))
	cuts := 0
	for end := time.Now().Add(*duration); time.Now().Before(end) && !r.failed(); {
		if r.epoch == nil {
			r.load()
		}
		order := random.Perm(len(all))
		hold := holdMin + time.Duration(random.Int64N(int64(holdMax-holdMin)))
		v.cutAndHeal(order[:1], order[1:2], hold)
		if cuts++; cuts%roundsPerEpoch == 0 {
			r.judge()
		}
	}
	if r.epoch != nil {
		r.judge()
	}
	v.leave()
	if !r.failed() {
		r.finish()
	}
	r.summary(t, fmt.Sprintf("%d nodes, links with a delay of %v, seed %d, %s: %d cuts\n  longest wait  %v after a cut, %v after healing, %v while no link was cut; %v for a command (%s)",
		*nodes, *linkDelay, s, time.Since(r.began).Round(time.Second), cuts, v.afterCut, v.afterHeal, v.calm, v.longest.Round(time.Millisecond), v.longestAt))
}

// visitors are Redis clients at all nodes, which use a key of every shard all the time.
type visitors struct {
	runner  *runner
	stop    context.CancelFunc
	running sync.WaitGroup
	ctx     context.Context // ends with stop

	calm, afterCut, afterHeal time.Duration // the longest time until all clients had a success

	mu        sync.Mutex // guards what follows
	all       []*visitor
	longest   time.Duration // of a command, with its retries
	longestAt string
}

// visitor repeats one command.
type visitor struct {
	name   string
	do     func(ctx context.Context, value string) error
	asked  time.Time     // the beginning of the time that waits looks at
	waited time.Duration // after asked, for the slowest command so far
	served bool          // a command that began after asked has succeeded
	err    error         // the latest
}

func newVisitors(r *runner) *visitors {
	ctx, stop := context.WithCancel(context.Background())
	v := &visitors{runner: r, ctx: ctx, stop: stop}
	for i, n := range r.cluster.Nodes {
		door := r.cluster.door(i, len(r.probes)+1)
		for shard, key := range r.probes {
			v.begin(fmt.Sprintf("shard %d at %s", shard, n.Name), func(ctx context.Context, value string) error {
				if rand.IntN(2) == 0 {
					return door.Set(ctx, key, value, 0).Err()
				}
				if err := door.Get(ctx, key).Err(); !errors.Is(err, redis.Nil) {
					return err
				}
				return nil
			})
		}
		v.begin("MSET at "+n.Name, func(ctx context.Context, value string) error {
			some := rand.Perm(len(r.probes)) // mostly in different groups
			return door.MSet(ctx, r.probes[some[0]], value, r.probes[some[1]], value).Err()
		})
	}
	return v
}

func (v *visitors) begin(name string, do func(context.Context, string) error) {
	ctx, one := v.ctx, &visitor{name: name, do: do}
	v.all = append(v.all, one)
	v.running.Go(func() {
		for ctx.Err() == nil {
			v.visit(ctx, one)
			sleep(ctx, probePause/2+rand.N(probePause))
		}
	})
}

// visit repeats a command until it succeeds.
func (v *visitors) visit(ctx context.Context, one *visitor) {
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
			one.waited = max(one.waited, now.Sub(later(wanted, one.asked)))
			one.served = began.After(one.asked)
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

// served waits until a command of every client has succeeded that began after the call. It returns
// the longest time for which a client has waited since the call for one command.
func (v *visitors) served(when string) (longest time.Duration) {
	v.mu.Lock()
	for _, one := range v.all {
		one.asked, one.waited, one.served = time.Now(), 0, false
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

// cutAndHeal breaks the link between two nodes for some time, and at least until all clients are served.
func (v *visitors) cutAndHeal(a, b []int, hold time.Duration) {
	r := v.runner
	link := r.names(a) + "|" + r.names(b)
	v.calm = max(v.calm, v.served("while no link is cut"))

	begin := time.Now()
	r.must(r.split(a, b))
	r.injured["cut"]++
	took := v.served("after " + link + " was cut")
	r.note("cut", link, fmt.Sprint("clients waited for up to ", took))
	v.afterCut = max(v.afterCut, took)
	r.wait(time.Until(begin.Add(hold)))
	v.served("while " + link + " stays cut")

	r.must(errors.Join(r.each(a, b, r.cluster.network.join), r.each(b, a, r.cluster.network.join)))
	took = v.served("after " + link + " was healed")
	r.note("healed", link, fmt.Sprint("clients waited for up to ", took))
	v.afterHeal = max(v.afterHeal, took)
	if took > r.longest {
		r.longest, r.slowest = took, "a cut of "+link
	}
	r.weigh()
}

// leave ends the visits.
func (v *visitors) leave() {
	v.stop()
	v.running.Wait()
}
