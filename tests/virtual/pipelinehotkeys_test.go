package virtual

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestPipelinesShareHotKeys lets several kinds of pipelines use the same keys, with round trips of 60 ms between the nodes.
// K stands for a key that no other pipeline uses.
func TestPipelinesShareHotKeys(t *testing.T) {
	const (
		writes   = "SET K 1; SET K 1; SET K 1; SET K 1; SET K 1; SET K 1; INCR hot; INCR warm"
		programs = "HSET K f 1; HSET K f 1; HSET K f 1; HSET K f 1; INCR hot; INCR warm"
		reads    = "GET K; GET K; GET K; GET K; GET hot; GET warm"
		mixed    = "GET K; SET K 1; GET hot; INCR warm; GET K; SET K 1"
	)
	t.Parallel()
	for name, kinds := range map[string][]string{
		"writes and programs": {writes, programs},
		"programs and others": {programs, reads, "INCR hot"},
		"all":                 {writes, programs, reads, mixed, "INCR hot", "GET warm"},
	} {
		for _, groups := range []int{4, 16} {
			t.Run(fmt.Sprint(name, " in ", groups, " groups"), func(t *testing.T) {
				t.Parallel()
				nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
					c.Bootstrap(3, cluster.Shape{Shards: 64, Groups: groups})
					c.SetSetting("balancing", "off")
					c.SetDelay(30 * time.Millisecond)
					// The leaders learn how long their commits take.
					keepSending(t, c, "HSET K f 1", 8*time.Second)
					var sending sync.WaitGroup
					for _, kind := range kinds {
						sending.Go(func() { keepSending(t, c, kind, 8*time.Second) })
					}
					sending.Wait()
				})
			})
		}
	}
}

// keepSending sends a pipeline from two connections at each node. Few may time out.
func keepSending(t *testing.T, c *nodetest.Cluster, form string, duration time.Duration) {
	var mu sync.Mutex
	var times []time.Duration
	var faults []error
	var sending sync.WaitGroup
	for n := range 2 * len(c.Nodes) {
		sending.Go(func() {
			redis, random := connTo(c, n%len(c.Nodes)), rand.New(rand.NewPCG(rand.Uint64(), 0))
			defer redis.close()
			for end := time.Now().Add(duration); time.Now().Before(end); time.Sleep(rand.N(60 * time.Millisecond)) {
				began := time.Now()
				replies := redis.pipeline(t, fillForm(random, form, func() string { return fmt.Sprint(random.Uint64()) }))
				mu.Lock()
				times = append(times, time.Since(began))
				if i := slices.IndexFunc(replies, func(reply any) bool { _, failed := reply.(refusal); return failed }); i >= 0 {
					faults = append(faults, replies[i].(refusal))
				}
				mu.Unlock()
			}
		})
	}
	sending.Wait()
	slices.Sort(times)
	t.Logf("%.20s: %d pipelines, median %v, longest %v", form, len(times), times[len(times)/2].Round(time.Millisecond), slices.Max(times).Round(time.Millisecond))
	if len(faults) > len(times)/8 {
		t.Errorf("%.20s: %d pipelines have failed, the first with %v", form, len(faults), faults[0])
	}
}
