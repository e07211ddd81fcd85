package main

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// measureFake measures a fake system for one second of virtual time. rate is in requests per second, and 0 means
// unlimited. The function delay returns the duration of request n, counted from 1.
func measureFake(t *testing.T, callers int, rate float64, delay func(n int64) time.Duration) (n numbers) {
	synctest.Test(t, func(t *testing.T) {
		var count atomic.Int64
		s := &system{put: func(context.Context, string, []byte) error {
			time.Sleep(delay(count.Add(1)))
			return nil
		}}
		o := options{duration: time.Second, keys: 1, valueSize: 1}
		var err error
		if n, err = measure(t.Context(), o, s, workload{kind: put, callers: callers}, rate); err != nil {
			t.Fatal(err)
		}
	})
	return n
}

func TestWithoutARateCallersSendWhenTheyAreAnswered(t *testing.T) {
	n := measureFake(t, 4 /* callers */, 0 /* rate */, func(int64) time.Duration { return 10 * time.Millisecond })
	if n.Ops != 400 || n.OpsPerS != 400 || n.P50ms < 9.9 || n.MaxMs > 10.1 {
		t.Errorf("4 callers, each answered after 10 ms, for a second: got %+v, want 400 requests of 10 ms each", n)
	}
}

func TestAStallAddsLatencyToAllRequestsDueDuringIt(t *testing.T) {
	for _, callers := range []int{1, 20} {
		// stallEnd is the end of the stall in Unix nanoseconds.
		var stallEnd atomic.Int64
		n := measureFake(t, callers, 1000 /* rate */, func(n int64) time.Duration {
			if n == 100 {
				stallEnd.Store(time.Now().Add(300 * time.Millisecond).UnixNano())
			}
			return time.Until(time.Unix(0, stallEnd.Load()))
		})
		// Of the 1,000 requests, 300 were due during the stall. All must have been
		// sent.
		if n.Ops != 1000 || n.P50ms > 1 || n.P99ms < 270 || n.MaxMs < 299 {
			t.Errorf("%d callers: 1,000 requests a second, of which 300 were held up: got %+v, want all requests, and the stall in the p99 but not in the median", callers, n)
		}
	}
}

func TestAShortStallShowsInTheWorstSecond(t *testing.T) {
	var c caller
	for i := range 10_000 {
		latency := time.Millisecond
		if i >= 3000 && i < 3050 {
			latency = 80 * time.Millisecond
		}
		c.latencies, c.dueSeconds = append(c.latencies, latency), append(c.dueSeconds, int32(i/1000))
	}
	if n, err := summarise([]caller{c}, 10*time.Second); err != nil || n.P99ms > 1.1 || n.WorstP99ms != 80 {
		t.Errorf("50 of 10,000 requests took 80 ms, all in one second: got %+v and error %v, want 80 ms only as the p99 of the worst second", n, err)
	}
}

func TestFailuresAreCountedAndHaveNoLatency(t *testing.T) {
	errBroken := errors.New("broken")
	callers := []caller{{latencies: []time.Duration{time.Millisecond}}, {failures: 3, err: errBroken}}
	if n, err := summarise(callers, time.Second); err != nil || n.Ops != 1 || n.Failed != 3 || n.MaxMs > 1.1 {
		t.Errorf("summarise returned %+v and error %v, want 1 success of 1 ms and 3 failures", n, err)
	}
	if _, err := summarise(callers[1:], time.Second); !errors.Is(err, errBroken) {
		t.Errorf("nothing succeeded, and the error is %v, want the callers' error", err)
	}
}

func TestPickingWorkloadsAddsTheirPrerequisites(t *testing.T) {
	// The map has the number of workloads that the patterns pick. put-half needs put-256, which sets its rate.
	for patterns, want := range map[string]int{"put-half": 2, "put-half,put-256": 2, "get-*": 2, "*": len(workloads), "put-1,put-1": 1} {
		if picked, err := pickWorkloads(patterns); err != nil || len(picked) != want {
			t.Errorf("%q picks %v with error %v, want %d workloads", patterns, picked, err, want)
		}
	}
	for _, typo := range []string{"put-2", "put-1,", "["} {
		if picked, err := pickWorkloads(typo); err == nil {
			t.Errorf("%q picks %v, want an error", typo, picked)
		}
	}
}
