package bench

import (
	"context"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// Counters increments keys continuously, and measures the longest time without a response. Afterwards it can compare
// the keys with the acknowledged increments.
type Counters struct {
	store Store
	keys  []string

	acked  []atomic.Int64
	failed atomic.Int64
	ops    atomic.Int64

	// mu guards the fields below.
	mu sync.Mutex
	// err is the most recent error.
	err  error
	gaps gaps
}

// NewCounters returns Counters for the given keys.
func NewCounters(s Store, keys []string) *Counters {
	return &Counters{store: s, keys: keys, acked: make([]atomic.Int64, len(keys))}
}

// Run keeps inFlight increments outstanding until ctx ends, and then waits for the remaining responses.
func (c *Counters) Run(ctx context.Context, inFlight int) {
	c.mu.Lock()
	c.gaps.recent = make([]time.Duration, inFlight)
	c.mu.Unlock()
	var workers sync.WaitGroup
	for i := range inFlight {
		workers.Go(func() {
			acknowledged := make(chan struct{}, 1)
			for n := i; ctx.Err() == nil; n += inFlight {
				c.increment(n%len(c.keys), func() { acknowledged <- struct{}{} })
				<-acknowledged
			}
		})
	}
	workers.Wait()
}

func (c *Counters) increment(key int, done func()) {
	request := &flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Incr{Incr: &flotillav1.Incr{Key: []byte(c.keys[key]), By: 1}}}}}
	c.store.Submit(request, func(response *flotillav1.Response, err error) {
		defer done()
		err = responseError(response, err)
		if err != nil {
			c.failed.Add(1)
			c.mu.Lock()
			c.err = err
			c.mu.Unlock()
			return
		}
		c.acked[key].Add(1)
		c.ops.Add(1)
		now := time.Now()
		c.mu.Lock()
		defer c.mu.Unlock()
		c.gaps.addResponse(now, response.GetGroup())
	})
}

// Ops returns how many increments were acknowledged.
func (c *Counters) Ops() int64 { return c.ops.Load() }

// Failures returns how many increments failed, and the last error.
func (c *Counters) Failures() (int64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.failed.Load(), c.err
}

// Gaps returns the longest time without an acknowledgement since the previous call. handOver is the longest gap
// while the keys moved to another group, or 0 if they did not move.
func (c *Counters) Gaps() (longest, handOver time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.gaps.reset(time.Now())
}

// Check reads the keys and compares them with their initial values plus the acknowledged increments. It
// returns the total surplus and the total deficit. Both must be 0 if no increment failed.
func (c *Counters) Check(ctx context.Context, read func(ctx context.Context, key string) ([]byte, error), initial []int64) (surplus, deficit int64, err error) {
	for i, key := range c.keys {
		value, err := read(ctx, key)
		if err != nil {
			return 0, 0, err
		}
		count := int64(0)
		if len(value) > 0 {
			count, err = strconv.ParseInt(string(value), 10, 64)
			if err != nil {
				return 0, 0, fmt.Errorf("counter %s holds %q", key, value)
			}
		}
		switch d := count - initial[i] - c.acked[i].Load(); {
		case d > 0:
			surplus += d
		case d < 0:
			deficit -= d
		}
	}
	return surplus, deficit, nil
}
