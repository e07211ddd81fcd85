//go:build process && long

package process

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/bench"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

const (
	steadyReadsPercent = 80
	// steadyInFlightMax limits the requests that wait for a response. Further ones are sent late, which counts as latency.
	steadyInFlightMax = 10_000
)

// rowStore is a bench.Store whose results can be checked. It replaces each read with that of a loaded row, and each write
// with that of a new row. No row is written twice, so a later write cannot hide the loss of an earlier one.
type rowStore struct {
	kv      *client.Client
	loaded  rows
	written atomic.Int64
}

// Submit implements bench.Store.
func (s *rowStore) Submit(request *flotillav1.Request, done func(*flotillav1.Response, error)) {
	if put := request.Ops[0].GetPut(); put != nil {
		row := s.loaded.count + int(s.written.Add(1)) - 1
		put.Key = []byte(rowKey(row))
		put.Value = []byte(s.loaded.value(row))
		s.kv.Submit(request, done)
		return
	}
	row := rand.N(s.loaded.count)
	request.Ops[0].GetGet().Key = []byte(rowKey(row))
	s.kv.Submit(request, func(response *flotillav1.Response, err error) {
		if results := response.GetResults(); err == nil && (len(results) != 1 || string(results[0].Value) != s.loaded.value(row)) {
			err = fmt.Errorf("%s has a wrong value: %v", rowKey(row), results)
		}
		done(response, err)
	})
}

// steadyLoad sends requests at a fixed rate, and records each second.
type steadyLoad struct {
	began   time.Time
	store   *rowStore
	cancel  context.CancelFunc
	running sync.WaitGroup

	// mu guards leaders.
	mu sync.Mutex
	// leaders has the name of the node that leads each shard, or "" during an election.
	leaders map[int]string

	// The fields below may be read after stop.
	seconds []loadSecond
	total   bench.Result
	// err is the error of a failed request.
	err error
}

// loadSecond describes the requests that have ended in one second.
type loadSecond struct {
	bench.Result
	// shardsLed counts the shards that each node led at the end of the second.
	shardsLed map[string]int
}

func startSteadyLoad(t *testing.T, c *processes.Cluster, loaded rows, rate int) *steadyLoad {
	workload := bench.Workload{Clients: 1, Pipeline: steadyInFlightMax, Keys: 1, Reads: steadyReadsPercent, Rate: rate, Duration: 24 * time.Hour}
	// A second client follows the routes, so that the measured one knows no more than any other.
	kv, observer := c.Client(), c.Client()
	for i := range 100 { // This opens the connections, which must not count as latency.
		if _, err := kv.Get(t.Context(), rowKey(i)); err != nil {
			t.Fatal(err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	l := &steadyLoad{began: time.Now(), store: &rowStore{kv: kv, loaded: loaded}, cancel: cancel, leaders: make(map[int]string)}
	t.Cleanup(func() {
		kv.Close() // After a failure of the test, this ends the requests that stop would wait for.
		l.stop()
	})
	meter := bench.NewMeter(workload.Clients)
	l.running.Go(func() { l.total, l.err = bench.Run(ctx, l.store, workload, meter) })
	l.running.Go(func() { l.record(ctx, meter) })
	l.running.Go(func() {
		if err := l.followLeaders(ctx, observer); ctx.Err() == nil {
			t.Error(err)
		}
	})
	return l
}

// followLeaders keeps l.leaders current until ctx ends.
func (l *steadyLoad) followLeaders(ctx context.Context, observer *client.Client) error {
	for routes, err := range observer.Routes(ctx) {
		if err != nil {
			return err
		}
		l.mu.Lock()
		for _, r := range routes {
			l.leaders[r.Shard] = r.Leader.Name
		}
		l.mu.Unlock()
	}
	return nil
}

// record appends to l.seconds until ctx ends. If it wakes up late, the seconds that it has missed share one result.
func (l *steadyLoad) record(ctx context.Context, meter *bench.Meter) {
	for last := time.Duration(0); pause(ctx, last.Truncate(time.Second)+time.Second-l.now()); {
		now := l.now()
		s := loadSecond{meter.Recent((now - last).Seconds()), l.shardsLed()}
		for len(l.seconds) < int(now/time.Second) {
			l.seconds = append(l.seconds, s)
		}
		last = now
	}
}

func (l *steadyLoad) shardsLed() map[string]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	shards := make(map[string]int)
	for _, name := range l.leaders {
		shards[name]++
	}
	return shards
}

// now returns the time since the first request was due.
func (l *steadyLoad) now() time.Duration { return time.Since(l.began) }

// stop waits for the last responses. It returns the rows that the cluster must have if no request has failed.
func (l *steadyLoad) stop() rows {
	l.cancel()
	l.running.Wait()
	all := l.store.loaded
	all.count += int(l.store.written.Load())
	return all
}
