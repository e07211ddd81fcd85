package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/flotilla-kv/flotilla/tests/peers/zones"
)

const (
	smallPutRate, smallPutBytes = 50, 100
	// smallPutCallers is enough to keep the rate while puts take seconds.
	smallPutCallers             = 256
	largeWriters, largePutBytes = 8, 1_000_000
	// loadWarmUp is how long a load runs before a measurement.
	loadWarmUp = time.Second
)

// linkLoad runs until ctx ends.
type linkLoad func(ctx context.Context) error

// beside calls measure while the load runs, which may be nil. It is an error if the load ends earlier.
func beside(ctx context.Context, load linkLoad, measure func() error) error {
	if load == nil {
		return measure()
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ended := make(chan error, 1)
	go func() { ended <- load(ctx) }()
	if err := cmp.Or(sleep(ctx, loadWarmUp), measure()); err != nil {
		return err
	}
	if len(ended) > 0 {
		return fmt.Errorf("the load has ended: %w", <-ended)
	}
	cancel()
	<-ended
	return nil
}

// untilFirstError is like inParallel, but the first error cancels the other calls.
func untilFirstError(ctx context.Context, n int, f func(ctx context.Context, i int) error) error {
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	return inParallel(n, func(i int) error {
		if err := f(ctx, i); err != nil {
			fail(err)
		}
		return context.Cause(ctx)
	})
}

// sendSmallPuts writes keys with the given prefix at smallPutRate. It returns the sorted latencies.
func (r *linkRun) sendSmallPuts(ctx context.Context, prefix string, duration time.Duration) ([]time.Duration, error) {
	const interval = time.Second / smallPutRate
	value := randomBytes()[:smallPutBytes]
	began := time.Now()
	latencies := make([][]time.Duration, smallPutCallers)
	err := untilFirstError(ctx, smallPutCallers, func(ctx context.Context, caller int) error {
		for due := time.Duration(caller) * interval; due < duration; due += smallPutCallers * interval {
			if err := sleep(ctx, due-time.Since(began)); err != nil {
				return err
			}
			if err := r.put(ctx, fmt.Sprint(prefix, "small", caller), value); err != nil {
				return err
			}
			latencies[caller] = append(latencies[caller], time.Since(began)-due)
		}
		return nil
	})
	return slices.Sorted(slices.Values(slices.Concat(latencies...))), err
}

// measurePuts measures small puts, alone and while other traffic fills the links from the zone of their leader.
func (r *linkRun) measurePuts(ctx context.Context, leaderZone int, smallPrefix, largePrefix string) error {
	streams := func(ctx context.Context) error {
		return untilFirstError(ctx, zones.Count-1, func(ctx context.Context, i int) error {
			return r.stream(ctx, leaderZone, (leaderZone+1+i)%zones.Count, math.MaxInt64)
		})
	}
	writers := func(ctx context.Context) error {
		return untilFirstError(ctx, largeWriters, func(ctx context.Context, writer int) (err error) {
			for record := writer; err == nil; record += largeWriters {
				err = r.put(ctx, fmt.Sprint(largePrefix, writer), dataset{valueBytes: largePutBytes}.value(record))
			}
			return err
		})
	}
	r.network.SetShape(narrowLinks)
	for _, row := range []struct {
		name string
		load linkLoad
	}{{"alone", nil}, {"beside bare streams", streams}, {"beside writers of 1 MB", writers}} {
		err := beside(ctx, row.load, func() error {
			began, bytesBefore := time.Now(), r.network.TotalBytes()
			latencies, err := r.sendSmallPuts(ctx, smallPrefix, r.duration)
			if err != nil {
				return err
			}
			capacity := time.Since(began).Seconds() * (zones.Count - 1) * float64(narrowLinks.BitsPerSecond) / 8
			r.record("p90 of a small put, "+row.name, "%d ms, links %.0f %% full",
				latencies[len(latencies)*9/10].Milliseconds(), 100*float64(r.network.TotalBytes()-bytesBefore)/capacity)
			return nil
		})
		if err != nil {
			return fmt.Errorf("puts %s: %w", row.name, err)
		}
	}
	return nil
}

func (r *linkRun) copyBytes() int64 { return int64(r.megabytes) * 1e6 }

// measureCopy calls run, which must copy copyBytes from one zone to another. It records the rate of that link between
// 20 and 90 % of the bytes, and the rate of the whole call.
func (r *linkRun) measureCopy(ctx context.Context, row string, from, to int, run func() error) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	began, bytesBefore := time.Now(), r.network.Bytes(from, to)
	awaitPercent := func(percent int64) (at time.Time, bytes int64) {
		for hasEnded := false; bytes < r.copyBytes()*percent/100 && !hasEnded; {
			hasEnded = sleep(ctx, 5*time.Millisecond) != nil
			bytes = r.network.Bytes(from, to) - bytesBefore
		}
		return time.Now(), bytes
	}
	steadyRate := make(chan float64, 1)
	go func() {
		firstAt, first := awaitPercent(20)
		lastAt, last := awaitPercent(90)
		steadyRate <- float64(last-first) / lastAt.Sub(firstAt).Seconds()
	}()
	if err := run(); err != nil {
		return fmt.Errorf("%s: %w", row, err)
	}
	if r.network.Bytes(from, to)-bytesBefore < r.copyBytes() {
		return errors.New(row + ": the copy has taken another link, so a leader must have changed")
	}
	r.record(row, "%.1f MB/s (%.1f)", <-steadyRate/1e6, float64(r.megabytes)/time.Since(began).Seconds())
	return nil
}

// jsonDocument returns about 10 KB of made-up orders, which depend only on the seed.
func jsonDocument(seed int) []byte {
	random := rand.New(rand.NewPCG(uint64(seed), 0))
	states := []string{"open", "paid", "shipped", "returned"}
	document := []byte("[")
	for len(document) < 10_000 {
		document = fmt.Appendf(document, `{"id":"%08x","customer":"user%d@example.com","state":%q,"created":"2026-%02d-%02d",`+
			`"currency":"EUR","items":[{"article":%d,"quantity":%d,"price":%.2f}]},`,
			random.Uint32(), random.IntN(100_000), states[random.IntN(len(states))], 1+random.IntN(12), 1+random.IntN(28),
			random.IntN(10_000), 1+random.IntN(5), 100*random.Float64())
	}
	document[len(document)-1] = ']'
	return document
}
