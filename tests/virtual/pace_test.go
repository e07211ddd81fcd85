package virtual

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	v1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/internal/backup/repository"
	"github.com/flotilla-kv/flotilla/internal/base/tick"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// pausesDuring returns for how many seconds the background work of all nodes has paused during an action.
func pausesDuring(c *nodetest.Cluster, action func()) (seconds float64) {
	const metric = "flotilla_background_paused_seconds_total"
	before := make(map[int]float64)
	for _, i := range c.RunningNodes() {
		before[i] = c.Metric(i, metric)
	}
	action()
	for _, i := range c.RunningNodes() {
		seconds += c.Metric(i, metric) - before[i]
	}
	return seconds
}

func TestBackgroundWorkPausesOnlyForClients(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const key = "{tag}0"
		c.Bootstrap(4, cluster.Shape{Shards: 2, Groups: 2})
		c.SetSetting("balancing", "off")
		kv, random := c.Client(0), rand.NewChaCha8([32]byte{})
		for i := range 64 {
			value := make([]byte, 32<<10)
			random.Read(value)
			if _, err := kv.Put(t.Context(), fmt.Sprint("{tag}", i), value); err != nil {
				t.Fatal(err)
			}
		}
		move := func() { c.MoveShardOf(key) }
		time.Sleep(5 * time.Second)
		if seconds := pausesDuring(c, move); seconds != 0 {
			t.Errorf("a move in an idle cluster has paused for %v s", seconds)
		}

		ctx, stop := context.WithCancel(t.Context())
		var clients sync.WaitGroup
		defer clients.Wait()
		defer stop()
		clients.Go(func() {
			for tick.Sleep(ctx, 500*time.Millisecond) == nil {
				_, _ = kv.Get(ctx, "{tag}absent")
			}
		})
		time.Sleep(time.Second)
		if pausesDuring(c, move) == 0 {
			t.Error("a move has not paused for clients")
		}
		repo, err := repository.Create(t.Context(), t.TempDir(), repository.Options{})
		mustSucceed(t, err)
		defer repo.Close()
		if pausesDuring(c, func() {
			_, err := backup.Create(t.Context(), backupNodes{c}, repo, backup.Options{})
			mustSucceed(t, err)
		}) == 0 {
			t.Error("a backup has not paused for clients")
		}

		_, group := c.Locate(key)
		drained := c.Map().Groups[group-1].Members[0].NodeId
		if pausesDuring(c, func() {
			slowCopies{c, t}.give(changeCluster(&v1.ChangeClusterRequest{Change: &v1.ChangeClusterRequest_DrainNode{DrainNode: drained}}))
			c.Settle()
		}) == 0 {
			t.Error("a new replica has not paused for clients")
		}
	})
}
