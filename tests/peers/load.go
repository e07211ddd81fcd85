package main

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/HdrHistogram/hdrhistogram-go"
)

// initialKeysMax limits the keys that are written before the measurements. Reads use
// only these keys.
const initialKeysMax = 10_000

// listedKeys is the number of keys that a list request returns.
const listedKeys = 500

// fill writes the initial keys, which also warms the system up.
func fill(ctx context.Context, o options, s *system) error {
	const callers = 64
	var group sync.WaitGroup
	errs := make([]error, callers)
	for c := range callers {
		group.Go(func() {
			value := newValues(o.valueSize)
			for i := c; i < min(o.keys, initialKeysMax) && errs[c] == nil; i += callers {
				errs[c] = s.put(ctx, keyName(i), value.next())
			}
		})
	}
	group.Wait()
	// One error is enough.
	return cmp.Or(errs...)
}

func keyName(i int) string { return fmt.Sprintf("key-%08d", i) }

// valueSource produces slices of one random, incompressible buffer.
type valueSource struct {
	buffer []byte
	size   int
	offset int
	// step is the distance between the beginnings of two values.
	step int
}

func newValues(size int) *valueSource {
	// offsetCount is the number of possible start offsets.
	const offsetCount = 4096
	v := &valueSource{buffer: make([]byte, size+offsetCount), size: size, step: 61}
	rand.NewChaCha8([32]byte{}).Read(v.buffer)
	return v
}

func (v *valueSource) next() []byte {
	v.offset = (v.offset + v.step) % (len(v.buffer) - v.size)
	return v.buffer[v.offset : v.offset+v.size : v.offset+v.size]
}

// schedule says when requests are due. All callers share it, so a slow response
// delays later requests only if no other caller is free.
type schedule struct {
	begin time.Time
	end   time.Time
	// rate is in requests per second. If it is 0, each caller sends as soon as it
	// has its previous response.
	rate            float64
	requestsClaimed atomic.Int64
}

// wakeMax is how late Go may wake a sleeping goroutine, because the timeout of epoll is in milliseconds.
const wakeMax = time.Millisecond

// next waits until the next request is due. It returns the time from which the request's latency
// counts. ok is false once the schedule has ended.
//
// To avoid coordinated omission, a stall never shifts due times: a delayed
// request counts from when it was due. But if a free caller merely woke up late,
// the system is not at fault, and up to wakeMax of the delay is not counted.
func (s *schedule) next() (start time.Time, ok bool) {
	if s.rate == 0 {
		start = time.Now()
		return start, start.Before(s.end)
	}
	n := s.requestsClaimed.Add(1) - 1
	due := s.begin.Add(time.Duration(float64(n) / s.rate * float64(time.Second)))
	if !due.Before(s.end) {
		return due, false
	}
	untilDue := time.Until(due)
	if untilDue <= 0 {
		return due, true
	}
	time.Sleep(untilDue)
	if now := time.Now(); now.Sub(due) < wakeMax {
		return now, true
	}
	return due.Add(wakeMax), true
}

// overtime is how much longer than planned a measurement may take.
const overtime = 30 * time.Second

// measure runs the callers for the configured duration. They share the system's
// one client. With a rate of 0 they send as fast as they can.
func measure(ctx context.Context, o options, s *system, w workload, rate float64) (numbers, error) {
	ctx, cancel := context.WithTimeout(ctx, o.duration+overtime)
	defer cancel()
	// Do not charge this measurement for the garbage of the previous one.
	runtime.GC()
	before, err := s.servers.sampleUsage()
	if err != nil {
		return numbers{}, err
	}
	begin := time.Now()
	plan := &schedule{begin: begin, end: begin.Add(o.duration), rate: rate}
	callers := make([]caller, w.callers)
	var group sync.WaitGroup
	for i := range callers {
		group.Go(func() { callers[i].run(ctx, o, s, w, plan, uint64(i)) })
	}
	group.Wait()
	took := time.Since(begin)
	after, err := s.servers.sampleUsage()
	if err != nil {
		return numbers{}, err
	}
	if ctx.Err() != nil {
		return numbers{}, fmt.Errorf("cut short after %v: %w", took.Round(time.Second), ctx.Err())
	}
	n, err := summarise(callers, took)
	if err != nil {
		return numbers{}, err
	}
	n.recordUsage(before, after, took)
	return n, nil
}

// caller is one goroutine that sends requests. It keeps a plain list of latencies, because histograms for 256 callers
// would take 50 MB, and evict the servers' data from the CPU caches.
type caller struct {
	// latencies has an entry for each successful request.
	latencies []time.Duration
	// dueSeconds holds, for each latency, the second of the measurement in which the request was due.
	dueSeconds []int32
	failures   int
	// err is the last error.
	err error
}

func (c *caller) run(ctx context.Context, o options, s *system, w workload, plan *schedule, seed uint64) {
	random := rand.New(rand.NewPCG(seed, 1))
	values := newValues(o.valueSize)
	for ctx.Err() == nil {
		start, ok := plan.next()
		if !ok {
			return
		}
		var err error
		switch initialKeys := min(o.keys, initialKeysMax); w.kind {
		case get:
			err = s.get(ctx, keyName(random.IntN(initialKeys)))
		case list:
			firstKey := random.IntN(max(initialKeys-listedKeys, 1))
			err = s.list(ctx, keyName(firstKey), keyName(firstKey+listedKeys))
		default:
			err = s.put(ctx, keyName(random.IntN(o.keys)), values.next())
		}
		if err != nil {
			c.failures++
			c.err = err
			continue
		}
		c.latencies = append(c.latencies, time.Since(start))
		c.dueSeconds = append(c.dueSeconds, int32(start.Sub(plan.begin)/time.Second))
	}
}

// worstSecond returns the highest p99 latency of any one second.
func worstSecond(callers []caller) (worst time.Duration) {
	bySecond := make(map[int32][]time.Duration)
	for _, c := range callers {
		for i, second := range c.dueSeconds {
			bySecond[second] = append(bySecond[second], c.latencies[i])
		}
	}
	for _, latencies := range bySecond {
		slices.Sort(latencies)
		worst = max(worst, latencies[len(latencies)*99/100])
	}
	return worst
}

// summarise computes the throughput and the latency percentiles of all callers.
func summarise(callers []caller, took time.Duration) (numbers, error) {
	const latencyMicrosMax = int64(time.Minute / time.Microsecond)
	histogram := hdrhistogram.New(1, latencyMicrosMax, 3 /* significant digits */)
	var n numbers
	var lastErr error
	for _, c := range callers {
		n.Failed += c.failures
		if c.err != nil {
			lastErr = c.err
		}
		for _, latency := range c.latencies {
			if err := histogram.RecordValue(min(max(latency.Microseconds(), 1), latencyMicrosMax)); err != nil {
				return n, err
			}
		}
	}
	if histogram.TotalCount() == 0 {
		return n, fmt.Errorf("no request succeeded: %w", lastErr)
	}
	percentileMs := func(percent float64) float64 { return float64(histogram.ValueAtQuantile(percent)) / 1000 }
	n.Ops = int(histogram.TotalCount())
	n.OpsPerS = float64(n.Ops) / took.Seconds()
	n.P50ms, n.P99ms, n.P999ms, n.MaxMs = percentileMs(50), percentileMs(99), percentileMs(99.9), float64(histogram.Max())/1000
	n.WorstP99ms = worstSecond(callers).Seconds() * 1000
	return n, nil
}
