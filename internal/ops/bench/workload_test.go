package bench

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/testkit/bubble"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// stub is a Store that responds after a delay.
type stub struct {
	delay func(n int64) time.Duration
	fail  func(n int64) error
	// mu guards the fields below.
	mu           sync.Mutex
	requestCount int64
	inFlight     int
	maxInFlight  int
	reads        int
	keys         map[string]bool
	// valueSizes is the set of value sizes that were written.
	valueSizes map[int]bool
	wait       sync.WaitGroup
}

func (s *stub) Submit(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	s.mu.Lock()
	s.requestCount++
	n := s.requestCount
	s.inFlight++
	s.maxInFlight = max(s.maxInFlight, s.inFlight)
	if s.keys == nil {
		s.keys, s.valueSizes = make(map[string]bool), make(map[int]bool)
	}
	if get := q.GetOps()[0].GetGet(); get != nil {
		s.reads++
		s.keys[string(get.GetKey())] = true
	} else {
		s.keys[string(q.GetOps()[0].GetPut().GetKey())] = true
		s.valueSizes[len(q.GetOps()[0].GetPut().GetValue())] = true
	}
	s.mu.Unlock()
	s.wait.Go(func() {
		if s.delay != nil {
			time.Sleep(s.delay(n))
		}
		s.mu.Lock()
		s.inFlight--
		s.mu.Unlock()
		if s.fail != nil && s.fail(n) != nil {
			done(nil, s.fail(n))
			return
		}
		done(&flotillav1.Response{Results: []*flotillav1.Result{{}}}, nil)
	})
}

func TestTheWorkloadIsWhatWasAskedFor(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := &stub{delay: func(int64) time.Duration { return time.Millisecond }}
		w := Workload{Clients: 3, Pipeline: 4, ValueSize: 100, Keys: 7, Reads: 30, Duration: 300 * time.Millisecond}
		r, err := Run(t.Context(), s, w, NewMeter(w.Clients))
		s.wait.Wait()
		if err != nil || r.Ops != s.requestCount || r.Failed != 0 {
			t.Fatalf("got %+v for %d requests, %v; want all to succeed", r, s.requestCount, err)
		}
		if s.maxInFlight != 12 {
			t.Errorf("%d requests under way at most, want 12", s.maxInFlight)
		}
		if share := 100 * s.reads / int(s.requestCount); share < 15 || share > 45 {
			t.Errorf("got %d %% reads among %d requests, want about 30 %%", share, s.requestCount)
		}
		if len(s.keys) != 7 || len(s.valueSizes) != 1 || !s.valueSizes[100] {
			t.Errorf("got %d keys and the value sizes %v, want 7 keys with 100 bytes", len(s.keys), s.valueSizes)
		}
		if r.P50us < 1000 || r.P99us < r.P50us || r.MaxUs < r.P99us || r.Seconds < 0.29 || r.OpsPerS < 1 {
			t.Errorf("got %+v, want latencies of at least 1 ms over 0.3 s", r)
		}
	})
}

// runInBubble runs a workload in virtual time. delay returns the latency of request n.
func runInBubble(t *testing.T, w Workload, delay func(n int64) time.Duration) (r Result) {
	bubble.Test(t, func(t *testing.T) {
		var err error
		if r, err = Run(t.Context(), &stub{delay: delay}, w, NewMeter(w.Clients)); err != nil {
			t.Fatal(err)
		}
	})
	return r
}

func TestARateIsKeptAndAStallCountsForEveryDelayedRequest(t *testing.T) {
	const stall = 200 * time.Millisecond
	for _, clients := range []int{1, 20} {
		var stallEnd atomic.Int64 // The end of the stall, in Unix nanoseconds.
		w := Workload{Clients: clients, Pipeline: 1, Keys: 1, Duration: 500 * time.Millisecond, Rate: 1000}
		r := runInBubble(t, w, func(n int64) time.Duration {
			if n == 50 {
				stallEnd.Store(time.Now().Add(stall).UnixNano())
			}
			return time.Until(time.Unix(0, stallEnd.Load()))
		})
		if r.Ops < 500 || r.Ops > 501 {
			t.Errorf("%d clients: got %d requests, want 500", clients, r.Ops)
		}
		// 200 of the 500 requests were due during the stall. The earlier a request was due, the longer it waited.
		if r.P50us > 1000 || r.P99us < stall.Microseconds()*9/10 {
			t.Errorf("%d clients: got %+v, want the p99 to show the stall of %v", clients, r, stall)
		}
	}
}

// TestOneSlowAnswerHoldsUpNothingElse checks that the clients share one schedule, so that an idle client sends the
// next request.
func TestOneSlowAnswerHoldsUpNothingElse(t *testing.T) {
	w := Workload{Clients: 10, Pipeline: 1, Keys: 1, Duration: 500 * time.Millisecond, Rate: 1000}
	r := runInBubble(t, w, func(n int64) time.Duration {
		if n == 50 {
			return 200 * time.Millisecond
		}
		return time.Millisecond
	})
	if r.Ops < 500 || r.P99us > 1010 || r.MaxUs < 199_000 {
		t.Errorf("got %+v, want one slow response among 500, and 1 ms for all others", r)
	}
}

func TestFailuresAreCountedSeparately(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		broken := errors.New("broken")
		s := &stub{
			delay: func(int64) time.Duration { return time.Millisecond },
			fail: func(n int64) error {
				if n%2 == 0 {
					return broken
				}
				return nil
			},
		}
		w := Workload{Clients: 1, Pipeline: 1, Keys: 1, Duration: 100 * time.Millisecond}
		m := NewMeter(1)
		r, err := Run(t.Context(), s, w, m)
		if !errors.Is(err, broken) || r.Failed != s.requestCount/2 || r.Ops != s.requestCount-s.requestCount/2 {
			t.Fatalf("got %+v for %d requests, %v; want half of them to fail", r, s.requestCount, err)
		}
		if recent := m.Recent(1); recent.Ops != r.Ops || recent.Failed != r.Failed {
			t.Errorf("got %+v from Recent, want the counts of %+v", recent, r)
		}
		if again := m.Recent(1); again.Ops != 0 || again.Failed != 0 || again.P50us != -1 {
			t.Errorf("got %+v from the second Recent, want an empty result", again)
		}
	})
}

func TestRunEndsWithItsContext(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		start := time.Now()
		if _, err := Run(ctx, &stub{}, Workload{Clients: 2, Pipeline: 1, Keys: 1, Duration: time.Hour, Rate: 1}, NewMeter(2)); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(start); took != 50*time.Millisecond {
			t.Fatalf("Run returned after %v, want 50ms", took)
		}
	})
}

func TestPrepareWritesWhatReadsWillFind(t *testing.T) {
	broken := errors.New("broken")
	for _, test := range []struct {
		// reads is the percentage of reads, and keys is the number of keys that Prepare must try to write.
		reads, keys int
		fail        error
	}{
		{reads: 1, keys: 1000},
		{reads: 0, keys: windowMax},
		{reads: 1, keys: windowMax, fail: broken},
		{reads: 0, keys: windowMax, fail: broken},
	} {
		s := &stub{fail: func(int64) error { return test.fail }}
		err := Prepare(t.Context(), s, Workload{Keys: 1000, ValueSize: 10, Reads: test.reads})
		s.wait.Wait()
		if wantErr := test.reads > 0 && test.fail != nil; wantErr != errors.Is(err, broken) || (!wantErr && err != nil) {
			t.Errorf("%+v: got %v, want an error only if a workload with reads cannot write its keys", test, err)
		}
		hasTooMany := test.fail == nil && len(s.keys) > test.keys
		if len(s.keys) < test.keys || hasTooMany {
			t.Errorf("%+v: got %d keys, want %d", test, len(s.keys), test.keys)
		}
	}
}

func TestWorkloadsAreChecked(t *testing.T) {
	good := Workload{Clients: 1, Pipeline: 1, Keys: 1, Duration: 1}
	if err := good.Check(); err != nil {
		t.Fatal(err)
	}
	for name, invalidate := range map[string]func(*Workload){
		"clients":               func(w *Workload) { w.Clients = 0 },
		"pipeline":              func(w *Workload) { w.Pipeline = 0 },
		"product":               func(w *Workload) { w.Clients, w.Pipeline = 100_000, 11 },
		"value":                 func(w *Workload) { w.ValueSize = ValueMax + 1 },
		"keys":                  func(w *Workload) { w.Keys = 0 },
		"reads":                 func(w *Workload) { w.Reads = 101 },
		"duration":              func(w *Workload) { w.Duration = 0 },
		"rate":                  func(w *Workload) { w.Rate = -1 },
		"txn":                   func(w *Workload) { w.Txn = TxnMax + 1 },
		"a txn of large values": func(w *Workload) { w.Txn, w.ValueSize = TxnMax, TxnBytesMax/TxnMax+1 },
		"hot without txn":       func(w *Workload) { w.Hot = true },
	} {
		w := good
		invalidate(&w)
		if w.Check() == nil {
			t.Errorf("%s: got nil, want an error", name)
		}
	}
}

// TestTransactionsSpreadOverShards checks that each transaction has the requested number of keys, all in different
// shards, and includes the hot key.
func TestTransactionsSpreadOverShards(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const shards = 16
		for _, w := range []Workload{
			{Txn: 2, Keys: 1000, Reads: 50},
			{Txn: 8, Keys: 1000, Hot: true},
			{Txn: shards, Keys: 1000},
			{Txn: shards, Keys: 1000, Hot: true},
		} {
			w.Clients, w.Pipeline, w.Duration, w.ValueSize = 2, 1, 50*time.Millisecond, 3
			if err := errors.Join(w.Check(), w.SpreadOver(shardmap.Sharding{Shards: shards})); err != nil {
				t.Fatal(err)
			}
			s := &keyStub{}
			if r, err := Run(t.Context(), s, w, NewMeter(w.Clients)); err != nil || r.Ops < 10 {
				t.Fatalf("%+v: got %+v, %v; want at least 10 requests", w, r, err)
			}
			used := make(map[string]bool)
			for _, q := range s.requests {
				seen := make(map[shardmap.ShardID]bool)
				hot := false
				for _, op := range q.GetOps() {
					if (op.GetGet() != nil) != (q.GetOps()[0].GetGet() != nil) {
						t.Fatalf("one request reads and writes: %v", q)
					}
					key := cmp.Or(string(op.GetGet().GetKey()), string(op.GetPut().GetKey()))
					seen[shardmap.Shard([]byte(key), shards)] = true
					hot = hot || key == "bench-00000000"
					used[key] = true
				}
				if len(seen) != w.Txn || len(q.GetOps()) != w.Txn || (w.Hot && !hot) {
					t.Fatalf("%d shards, %d operations, hot key %v; want %+v", len(seen), len(q.GetOps()), hot, w)
				}
			}
			if len(used) < 10*w.Txn/2 {
				t.Errorf("%+v: only %d keys are used", w, len(used))
			}
		}
	})
}

func TestTransactionsNeedEnoughShards(t *testing.T) {
	for _, w := range []Workload{{Txn: 9, Keys: 1000}, {Txn: 8, Keys: 7}} {
		if err := w.SpreadOver(shardmap.Sharding{Shards: 8}); err == nil || !strings.Contains(err.Error(), "--txn") {
			t.Errorf("%+v: got %v, want an error about --txn", w, err)
		}
	}
}

// keyStub records requests, and responds after a millisecond.
type keyStub struct {
	mu       sync.Mutex
	requests []*flotillav1.Request
}

func (s *keyStub) Submit(q *flotillav1.Request, done func(*flotillav1.Response, error)) {
	s.mu.Lock()
	s.requests = append(s.requests, q)
	s.mu.Unlock()
	time.Sleep(time.Millisecond)
	done(&flotillav1.Response{Results: make([]*flotillav1.Result, len(q.GetOps()))}, nil)
}
