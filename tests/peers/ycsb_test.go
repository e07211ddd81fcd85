package main

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
)

func TestZipfianRanks(t *testing.T) {
	// The weights of 1,000 ranks add up to 7.73, so rank 0 has a probability of 12.9%, and rank 1 of 6.5%.
	z := newZipfian(1000)
	for uniform, want := range map[float64]int{0: 0, 0.128: 0, 0.131: 1, 0.193: 1, 0.196: 2, 0.99999: 999} {
		if got := z.rank(uniform); got != want {
			t.Errorf("the rank for %v is %d, want %d", uniform, got, want)
		}
	}
}

func TestYCSBReadsOnlyWhatItHasWritten(t *testing.T) {
	const records, operations = 100, 10_000
	var stored sync.Map
	var writes atomic.Int64
	s := new(singleServer)
	s.write = func(_ context.Context, _ *valueSource, keys ...string) error {
		for _, key := range keys {
			stored.Store(key, true)
			writes.Add(1)
		}
		return nil
	}
	s.read = func(_ context.Context, key string) error {
		if _, found := stored.Load(key); !found {
			return errors.New("a key is missing")
		}
		return nil
	}
	s.scan = func(ctx context.Context, from string, _ int) error { return s.read(ctx, from) }
	if _, err := s.load(t.Context(), records, ycsbRecordBytes); err != nil || writes.Load() != records {
		t.Fatalf("load wrote %d records with error %v, want 100", writes.Load(), err)
	}
	run := newYCSBRun(s, records)
	writePercent := map[string]int64{"A": 50, "B": 5, "C": 0, "D": 5, "E": 5, "F": 50}
	for _, w := range ycsbWorkloads {
		writes.Store(0)
		for range operations {
			if err := run.operate(t.Context(), w); err != nil {
				t.Fatalf("workload %s: %v", w.name, err)
			}
		}
		if got, want := 100*writes.Load()/operations, writePercent[w.name]; got < want-4 || got > want+3 {
			t.Errorf("workload %s has %d %% writes, want %d", w.name, got, want)
		}
	}
}
