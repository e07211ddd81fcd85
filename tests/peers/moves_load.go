package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	// fullLoad is the rate of clients that send as fast as they can.
	fullLoad = -1
	// moveCallers limits the requests that are under way at a time.
	moveCallers  = 64
	moveCounters = 1000
	// quietTime passes before a move without clients. Nodes go on yielding to clients for up to 3 s after the last
	// request (see package pace), which is as long as such a move takes.
	quietTime = 4 * time.Second
)

// moveLoad is the clients of a system whose data moves. Half of their requests read a record. The others increment a
// counter, which shows at the end whether each write has taken effect once. At full load, half of the writes overwrite a
// record instead.
type moveLoad struct {
	data dataset
	// movingCounters is the number of counters in the shard of movedTag. The others are spread over all shards.
	movingCounters int
	// bulk loads and checks the data.
	bulk      redis.Cmdable
	get       func(ctx context.Context, key string) ([]byte, error)
	put       func(ctx context.Context, key string, value []byte) error
	increment func(ctx context.Context, key string) error

	// increments counts the acknowledged increments of each counter.
	increments [moveCounters]atomic.Int64
}

func newMoveLoad(r moveRun, bulk redis.Cmdable) *moveLoad {
	l := &moveLoad{data: r.data, bulk: bulk}
	switch {
	case r.isHot:
		l.movingCounters = moveCounters
	case r.isOneShard:
		l.movingCounters = moveCounters / 2
	}
	return l
}

func (l *moveLoad) counterKey(counter int) string {
	if counter < l.movingCounters {
		return fmt.Sprint(movedTag, "counter:", counter)
	}
	return fmt.Sprint("counter:", counter)
}

// timedRequest is a request that has succeeded.
type timedRequest struct {
	due     time.Time
	latency time.Duration
}

type timedRequests []timedRequest

// latenciesDuring returns the latencies of the requests that were due in the given periods.
func (all timedRequests) latenciesDuring(p periods) (latencies []time.Duration) {
	for _, r := range all {
		if p.contain(r.due) {
			latencies = append(latencies, r.latency)
		}
	}
	return latencies
}

// p99Of sorts the latencies and returns their 99th percentile, or 0 if there are none.
func p99Of(latencies []time.Duration) time.Duration {
	if len(latencies) == 0 {
		return 0
	}
	slices.Sort(latencies)
	return latencies[len(latencies)*99/100]
}

// start sends requests until stop is called. stop returns an error if any request has failed, and may be called again.
func (l *moveLoad) start(ctx context.Context, rate int) (stop func() (timedRequests, error)) {
	if rate == 0 {
		return func() (timedRequests, error) { return nil, nil }
	}
	const forever = 1000 * time.Hour
	plan := &schedule{begin: time.Now(), end: time.Now().Add(forever), rate: float64(max(rate, 0))}
	var isStopped atomic.Bool
	var sending sync.WaitGroup
	var err error
	requests := make([]timedRequests, moveCallers)
	sending.Go(func() {
		err = inParallel(moveCallers, func(caller int) error {
			for !isStopped.Load() {
				due, _ := plan.next()
				if err := l.send(ctx, rate == fullLoad); err != nil {
					return fmt.Errorf("a request has failed: %w", err)
				}
				requests[caller] = append(requests[caller], timedRequest{due, time.Since(due)})
			}
			return nil
		})
	})
	return func() (timedRequests, error) {
		isStopped.Store(true)
		sending.Wait()
		return slices.Concat(requests...), err
	}
}

// warmUp lets the load run before a move. It returns the period that shows the throughput without a move.
func (l *moveLoad) warmUp(ctx context.Context, rate int) periods {
	// If ctx ends, the move fails next.
	if rate == 0 {
		sleep(ctx, quietTime)
	} else {
		sleep(ctx, 500*time.Millisecond)
	}
	begin := time.Now()
	if rate == fullLoad {
		sleep(ctx, 3*time.Second)
	}
	return periods{{begin, time.Now()}}
}

func (l *moveLoad) send(ctx context.Context, overwrites bool) error {
	record := rand.N(l.data.records)
	switch quarter := rand.N(4); {
	case quarter < 2:
		value, err := l.get(ctx, l.data.key(record))
		return l.data.checkValue(record, value, err)
	case quarter == 2 && overwrites:
		return l.put(ctx, l.data.key(record), l.data.value(record))
	}
	counter := rand.N(moveCounters)
	if err := l.increment(ctx, l.counterKey(counter)); err != nil {
		return err
	}
	l.increments[counter].Add(1)
	return nil
}

// check returns an error if a record is missing or wrong, or if an increment was lost or repeated.
func (l *moveLoad) check(ctx context.Context) error {
	pipeline := l.bulk.Pipeline()
	var replies []*redis.StringCmd
	for counter := range moveCounters {
		replies = append(replies, pipeline.Get(ctx, l.counterKey(counter)))
	}
	// Each reply carries its own error.
	pipeline.Exec(ctx)
	for counter, reply := range replies {
		got, err := reply.Int64()
		if err != nil && !errors.Is(err, redis.Nil) {
			return err
		}
		if want := l.increments[counter].Load(); got != want {
			return fmt.Errorf("%s is %d after %d increments", l.counterKey(counter), got, want)
		}
	}
	return l.data.check(ctx, l.bulk)
}
