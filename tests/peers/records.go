package main

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// recordKey returns the key of a record. As in YCSB, the order of keys is unrelated to the order of records.
func recordKey(record int) string { return fmt.Sprintf("user%020d", scramble(record)) }

// scramble maps distinct numbers to distinct numbers that look random.
func scramble(n int) uint64 {
	x := uint64(n+1) * 0x9e3779b97f4a7c15
	return x ^ x>>29
}

// randomBytes returns the buffer from which values are cut. It is large enough that neighbouring records get different
// parts of it. Otherwise a server could compress them.
var randomBytes = sync.OnceValue(func() []byte { return newValues(64 << 20).buffer })

func newRecordValues(size int) *valueSource {
	return &valueSource{buffer: randomBytes(), size: size, step: size, offset: rand.N(len(randomBytes()))}
}

// load writes the given number of records, starting with record 0. A batch that fails is sent again, because a
// server may refuse writes while it compacts.
func (s *singleServer) load(ctx context.Context, records, valueBytes int) (took time.Duration, err error) {
	const writers, batchBytes = 32, 32_000
	batchRecords := max(1, batchBytes/valueBytes)
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var nextRecord atomic.Int64
	var group sync.WaitGroup
	begin := time.Now()
	for range writers {
		group.Go(func() {
			values := newRecordValues(valueBytes)
			for ctx.Err() == nil {
				var keys []string
				end := int(nextRecord.Add(int64(batchRecords)))
				for record := end - batchRecords; record < min(end, records); record++ {
					keys = append(keys, recordKey(record))
				}
				if len(keys) == 0 {
					return
				}
				if err := retry(ctx, "load", func(ctx context.Context) error { return s.write(ctx, values, keys...) }); err != nil {
					fail(err)
				}
			}
		})
	}
	group.Wait()
	return time.Since(begin), context.Cause(ctx)
}

// repeatCalls runs the given number of callers for the given duration. Each repeats the call as fast as it can.
func repeatCalls(ctx context.Context, callerCount int, duration time.Duration, call func() error) (numbers, error) {
	callers := make([]caller, callerCount)
	var group sync.WaitGroup
	begin := time.Now()
	for i := range callers {
		group.Go(func() {
			c := &callers[i]
			for sentAt := begin; ctx.Err() == nil && sentAt.Sub(begin) < duration; sentAt = time.Now() {
				if err := call(); err != nil {
					c.failures++
					c.err = err
					continue
				}
				c.latencies = append(c.latencies, time.Since(sentAt))
			}
		})
	}
	group.Wait()
	return summarise(callers, time.Since(begin))
}

// zipfian holds the cumulative weights of the ranks in YCSB's skewed distribution. rand.Zipf does not support YCSB's
// exponent, which is below 1.
type zipfian []float64

func newZipfian(ranks int) zipfian {
	const exponent = 0.99
	z := make(zipfian, ranks)
	sum := 0.0
	for rank := range z {
		sum += math.Pow(float64(rank+1), -exponent)
		z[rank] = sum
	}
	return z
}

// rank returns the rank for a uniform number in [0, 1). Rank 0 is the most frequent.
func (z zipfian) rank(uniform float64) int {
	rank, _ := slices.BinarySearch(z, uniform*z[len(z)-1])
	return rank
}
