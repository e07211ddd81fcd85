//go:build process && long

package process

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// TestOthersDuringLargeRequests measures how large requests affect the nodes' memory, and the p99 of other clients
// that run at half of full load. It also moves the shard of the large keys during such a request.
func TestOthersDuringLargeRequests(t *testing.T) {
	if *soak == 0 {
		t.Skip("SKIPPED: make run NAME=load/beside runs it")
	}
	const million = 1_000_000
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	// The planner would move one shard after the other, and each move would abort the transaction on all shards.
	c.SetSetting("balancing", "off")
	client := c.Redis(0)
	fill := func(command string, key string, args func(i int) []any) {
		t.Helper()
		// Each ZADD rewrites the pages that it touches, so smaller batches would take minutes.
		const batchSize = 100_000
		for first := 0; first < million; first += batchSize {
			request := []any{command, key}
			for i := first; i < first+batchSize; i++ {
				request = append(request, args(i)...)
			}
			if err := client.Do(t.Context(), request...).Err(); err != nil {
				t.Fatal(err)
			}
		}
	}
	fill("hset", "{k}hash", func(i int) []any { return []any{fmt.Sprint("field:", i), i} })
	fill("zadd", "{k}one", func(i int) []any { return []any{i, fmt.Sprint("member:", i)} })
	fill("zadd", "{k}two", func(i int) []any { return []any{i, fmt.Sprint("member:", i+million/2)} })

	var peakRSS [3]atomic.Int64
	ctx, stop := context.WithCancel(t.Context())
	var watching sync.WaitGroup
	defer watching.Wait()
	defer stop()
	watching.Go(func() {
		for pause(ctx, 100*time.Millisecond) {
			for i := range peakRSS {
				peakRSS[i].Store(max(peakRSS[i].Load(), rssOf(t, c.Process(i))))
			}
		}
	})
	startBench := func(rate float64, duration time.Duration) *processes.Command {
		return c.StartCommand("bench", "--duration", duration.String(), "-o", "json", "--clients", "64", "--rate", fmt.Sprint(int(rate)))
	}
	fullLoad := waitBench(t, startBench(0, 10*time.Second), wait.Deadline)
	halfLoad := waitBench(t, startBench(fullLoad.OpsPerS/2, 20*time.Second), wait.Deadline)
	t.Logf("full load %.0f/s; at half of it, p99 %d us, longest %d us", fullLoad.OpsPerS, halfLoad.P99us, halfLoad.MaxUs)

	commandFunc := func(args ...any) func() error { return func() error { return client.Do(ctx, args...).Err() } }
	padding := strings.Repeat("x", 640)
	for _, largeRequest := range []struct {
		name string
		run  func() error
	}{
		{"MULTI with 100,000 SET and 64 MB", func() error {
			_, err := client.TxPipelined(ctx, func(p redis.Pipeliner) error {
				for i := range 100_000 {
					p.Set(ctx, fmt.Sprint("key:", i), padding, 0)
				}
				return nil
			})
			return err
		}},
		{"COPY", commandFunc("copy", "{k}hash", "{k}copy", "replace")},
		{"RENAME", commandFunc("rename", "{k}copy", "{k}renamed")},
		{"DEL", commandFunc("del", "{k}renamed")},
		{"ZUNIONSTORE", commandFunc("zunionstore", "{k}union", 2, "{k}one", "{k}two")},
	} {
		for i := range peakRSS {
			peakRSS[i].Store(0)
		}
		bench := startBench(fullLoad.OpsPerS/2, 20*time.Second)
		pause(ctx, 5*time.Second) // let the benchmark write its keys first
		began := time.Now()
		err := largeRequest.run()
		took := time.Since(began)
		r := waitBench(t, bench, wait.Deadline)
		t.Logf("%-34s %6.2f s, %v; others: p99 %d us, longest %d us, %d failed; memory %d, %d, %d MB", largeRequest.name, took.Seconds(), err,
			r.P99us, r.MaxUs, r.Failed, peakRSS[0].Load()/1e6, peakRSS[1].Load()/1e6, peakRSS[2].Load()/1e6)
		if err != nil || r.Failed > 0 {
			t.Errorf("%s: %v, %d other requests failed", largeRequest.name, err, r.Failed)
		}
	}
	shard := fmt.Sprint(shardmap.Shard([]byte("{k}"), len(c.Map().Shards)))
	done := make(chan error, 1)
	go func() { done <- commandFunc("zunionstore", "{k}union", 2, "{k}one", "{k}two")() }()
	for _, group := range []string{"2", "3"} {
		began := time.Now()
		_, stderr, code := c.Run("shard", "move", shard, group)
		c.MustRun("move", "wait")
		t.Logf("moving the shard to group %s: exit %d after %v %s", group, code, time.Since(began).Round(time.Millisecond), stderr)
	}
	if err := <-done; err != nil {
		t.Errorf("ZUNIONSTORE during moves: %v", err)
	}
}
