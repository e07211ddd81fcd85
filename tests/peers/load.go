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

// filledMax is how many keys are written before anything is measured. Reads keep
// to them.
const filledMax = 10_000

// listedKeys is how many of them a list has.
const listedKeys = 500

// fill writes them, which also warms the system up.
func fill(ctx context.Context, o options, s *system) error {
	const callers = 64
	var group sync.WaitGroup
	errs := make([]error, callers)
	for c := range callers {
		group.Go(func() {
			value := newValues(o.valueSize)
			for i := c; i < min(o.keys, filledMax) && errs[c] == nil; i += callers {
				errs[c] = s.put(ctx, keyName(i), value.next())
			}
		})
	}
	group.Wait()
	return cmp.Or(errs...) // one says enough
}

func keyName(i int) string { return fmt.Sprintf("key-%08d", i) }

// values are slices of one random buffer, which does not compress.
type values struct {
	buffer []byte
	size   int
	at     int
	// step is the distance between the beginnings of two values.
	step int
}

func newValues(size int) *values {
	const spread = 4096 // values begin at as many places
	v := &values{buffer: make([]byte, size+spread), size: size, step: 61}
	rand.NewChaCha8([32]byte{}).Read(v.buffer)
	return v
}

func (v *values) next() []byte {
	v.at = (v.at + v.step) % (len(v.buffer) - v.size)
	return v.buffer[v.at : v.at+v.size : v.at+v.size]
}

// schedule says when requests are due. All callers take from it, so that one
// slow answer makes late only what no other caller is free for.
type schedule struct {
	begin time.Time
	end   time.Time
	rate  float64 // a second; 0: each caller sends when it is answered
	taken atomic.Int64
}

// wakeMax is how late Go may wake a sleeper, since epoll counts in milliseconds.
const wakeMax = time.Millisecond

// next waits for the time of the next request; from is when its latency begins,
// and ok is false when there is none any more. A system that stalls delays no due
// time: what it held up is sent late, and counted from when it was due
// (coordinated omission). Where a caller was free and only woke late, that is not
// the system's doing, and up to wakeMax of it does not count.
func (s *schedule) next() (from time.Time, ok bool) {
	if s.rate == 0 {
		from = time.Now()
		return from, from.Before(s.end)
	}
	n := s.taken.Add(1) - 1
	due := s.begin.Add(time.Duration(float64(n) / s.rate * float64(time.Second)))
	if !due.Before(s.end) {
		return due, false
	}
	early := time.Until(due)
	if early <= 0 {
		return due, true
	}
	time.Sleep(early)
	if now := time.Now(); now.Sub(due) < wakeMax {
		return now, true
	}
	return due.Add(wakeMax), true
}

// overtime is how much longer than planned a measurement may take.
const overtime = 30 * time.Second

// measure runs the callers for the duration. All of them share the system's one
// client. Without a rate they go as fast as they are answered.
func measure(ctx context.Context, o options, s *system, w workload, rate float64) (numbers, error) {
	ctx, cancel := context.WithTimeout(ctx, o.duration+overtime)
	defer cancel()
	runtime.GC() // what the last measurement left is not this one's cost
	before, err := s.servers.spent()
	if err != nil {
		return numbers{}, err
	}
	begin := time.Now()
	due := &schedule{begin: begin, end: begin.Add(o.duration), rate: rate}
	callers := make([]caller, w.callers)
	var group sync.WaitGroup
	for i := range callers {
		group.Go(func() { callers[i].run(ctx, o, s, w, due, uint64(i)) })
	}
	group.Wait()
	took := time.Since(begin)
	after, err := s.servers.spent()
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
	n.charge(before, after, took)
	return n, nil
}

// caller is one of those who send. It keeps a list of latencies: a histogram for
// each of 256 callers is 50 MB that the load generator would drag through the
// caches the servers want.
type caller struct {
	latencies []time.Duration // of requests that succeeded
	seconds   []int32         // of the measurement, in which they were due
	failed    int
	err       error // the last
}

func (c *caller) run(ctx context.Context, o options, s *system, w workload, due *schedule, seed uint64) {
	random := rand.New(rand.NewPCG(seed, 1))
	values := newValues(o.valueSize)
	for ctx.Err() == nil {
		from, ok := due.next()
		if !ok {
			return
		}
		var err error
		switch filled := min(o.keys, filledMax); w.kind {
		case get:
			err = s.get(ctx, keyName(random.IntN(filled)))
		case list:
			from := random.IntN(max(filled-listedKeys, 1))
			err = s.list(ctx, keyName(from), keyName(from+listedKeys))
		default:
			err = s.put(ctx, keyName(random.IntN(o.keys)), values.next())
		}
		if err != nil {
			c.failed++
			c.err = err
			continue
		}
		c.latencies = append(c.latencies, time.Since(from))
		c.seconds = append(c.seconds, int32(from.Sub(due.begin)/time.Second))
	}
}

// worstSecond is the highest p99 among the requests that were due in one second.
func worstSecond(callers []caller) (worst time.Duration) {
	bySecond := make(map[int32][]time.Duration)
	for _, c := range callers {
		for i, second := range c.seconds {
			bySecond[second] = append(bySecond[second], c.latencies[i])
		}
	}
	for _, latencies := range bySecond {
		slices.Sort(latencies)
		worst = max(worst, latencies[len(latencies)*99/100])
	}
	return worst
}

// summarise is rate and latencies of what the callers did.
func summarise(callers []caller, took time.Duration) (numbers, error) {
	const longest = int64(time.Minute / time.Microsecond)
	all := hdrhistogram.New(1, longest, 3)
	var n numbers
	var last error
	for _, c := range callers {
		n.Failed += c.failed
		if c.err != nil {
			last = c.err
		}
		for _, latency := range c.latencies {
			if err := all.RecordValue(min(max(latency.Microseconds(), 1), longest)); err != nil {
				return n, err
			}
		}
	}
	if all.TotalCount() == 0 {
		return n, fmt.Errorf("no request succeeded: %w", last)
	}
	at := func(percent float64) float64 { return float64(all.ValueAtQuantile(percent)) / 1000 }
	n.Ops = int(all.TotalCount())
	n.OpsPerS = float64(n.Ops) / took.Seconds()
	n.P50ms, n.P99ms, n.P999ms, n.MaxMs = at(50), at(99), at(99.9), float64(all.Max())/1000
	n.WorstP99ms = worstSecond(callers).Seconds() * 1000
	return n, nil
}
