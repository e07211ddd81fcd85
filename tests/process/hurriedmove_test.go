//go:build process && long

package process

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

var (
	hurriedMiB    = flag.Int("hurried-mib", 8, "the size of the shard in TestTheSpeedOfAHurriedMove")
	hurriedRounds = flag.Int("hurried-rounds", 1, "how often TestTheSpeedOfAHurriedMove moves the shard with each setting")
	hurriedRate   = flag.String("hurried-rate", "400MiB", "the setting copy-min-rate in TestTheSpeedOfAHurriedMove")
)

// loadedRun describes an action under full load.
type loadedRun struct{ seconds, requestsPerSecond, p99Ms float64 }

// underFullLoad runs an action while 64 clients read and write small values on all shards, as fast as they can.
func underFullLoad(t *testing.T, kv *client.Client, action func()) loadedRun {
	const clients, keys = 64, 10_000
	ctx, cancel := context.WithCancel(t.Context())
	var workers sync.WaitGroup
	defer workers.Wait()
	defer cancel()
	began := time.Now().Add(time.Second) // The nodes notice their clients first.
	latencies := make([][]time.Duration, clients)
	for i := range clients {
		workers.Go(func() {
			value := make([]byte, 256)
			for ctx.Err() == nil {
				key, sentAt := fmt.Sprint("load", rand.N(keys)), time.Now()
				var err error
				if i%2 == 0 {
					_, err = kv.Put(ctx, key, value)
				} else if _, err = kv.Get(ctx, key); errors.Is(err, client.ErrNotFound) {
					err = nil
				}
				if err != nil && ctx.Err() == nil {
					t.Errorf("a request has failed: %v", err)
					return
				}
				if sentAt.After(began) {
					latencies[i] = append(latencies[i], time.Since(sentAt))
				}
			}
		})
	}
	pause(ctx, time.Until(began))
	action()
	seconds := time.Since(began).Seconds()
	cancel()
	workers.Wait()
	all := slices.Sorted(slices.Values(slices.Concat(latencies...)))
	if len(all) == 0 {
		t.Fatal("no request was sent")
	}
	return loadedRun{seconds, float64(len(all)) / seconds, 1000 * all[len(all)*99/100].Seconds()}
}

// TestTheSpeedOfAHurriedMove moves a shard back and forth under full load, in turn with and without copy-min-rate. It
// prints the medians of the move's speed, from the order to the end of the verification, and of what the clients get.
func TestTheSpeedOfAHurriedMove(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: 16, Groups: 2})
	c.SetSetting("balancing", "off")
	s, kv := storeLargeShard(t, c, *hurriedMiB), c.Client()
	move := func() {
		m := processes.StartMove(c, movedKey(0))
		wait.Within(t, rebalanceDeadline, func() error {
			pause(t.Context(), 50*time.Millisecond)
			if state := m.Progress(); state.Ended == "" {
				return fmt.Errorf("the move has not ended: %v", state)
			}
			return nil
		})
		m.WaitVerified()
	}
	const noMove = "no move"
	runs, minRates := make(map[string][]loadedRun), []string{"off", *hurriedRate}
	for range *hurriedRounds {
		runs[noMove] = append(runs[noMove], underFullLoad(t, kv, func() { pause(t.Context(), 3*time.Second) }))
		for _, minRate := range minRates {
			c.SetSetting("copy-min-rate", minRate)
			runs[minRate] = append(runs[minRate], underFullLoad(t, kv, move))
			waitIdle(t, c)
		}
		slices.Reverse(minRates) // So each setting moves the shard in both directions.
	}
	median := func(name string, figure func(loadedRun) float64) float64 {
		var values []float64
		for _, run := range runs[name] {
			values = append(values, figure(run))
		}
		slices.Sort(values)
		return (values[(len(values)-1)/2] + values[len(values)/2]) / 2
	}
	clientsGet := func(name string) string {
		return fmt.Sprintf("%.0f requests a second, p99 %.1f ms",
			median(name, func(r loadedRun) float64 { return r.requestsPerSecond }), median(name, func(r loadedRun) float64 { return r.p99Ms }))
	}
	speed := func(name string) float64 {
		return median(name, func(r loadedRun) float64 { return float64(*hurriedMiB<<20) / 1e6 / r.seconds })
	}
	t.Logf("%s: %s", noMove, clientsGet(noMove))
	for _, minRate := range []string{"off", *hurriedRate} {
		t.Logf("copy-min-rate %s: the move has %.1f MB/s; %s; all runs: %.1f", minRate, speed(minRate), clientsGet(minRate), runs[minRate])
	}
	t.Logf("with copy-min-rate, the move is %.1f times as fast", speed(*hurriedRate)/speed("off"))
	s.checkAll(t, kv, 100 /* stride */)
}
