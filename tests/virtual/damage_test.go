package virtual

import (
	"bytes"
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/ops/report"
	"github.com/flotilla-kv/flotilla/internal/testkit/bitrot"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/size"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// coldRows is a cluster of three nodes and two groups, whose keys are on disk and in no cache. Each row (a key and its
// value) fills one block of a table file.
type coldRows struct {
	*nodetest.Cluster
	t *testing.T
	// keys holds the keys of the first group, in ascending order.
	keys []string
}

// coldValue returns an incompressible value, so that a test can find it in a table file.
func coldValue(key string) []byte { return bitrot.Value(key, 20_000) }

func newColdRows(t *testing.T, c *nodetest.Cluster) *coldRows {
	c.Bootstrap(3, cluster.Shape{Shards: 2, Groups: 2})
	r, kv := &coldRows{Cluster: c, t: t}, c.Client()
	for i := range 40 {
		key := fmt.Sprintf("cold%02d", i)
		if _, err := kv.Put(t.Context(), key, coldValue(key)); err != nil {
			t.Fatal(err)
		}
		if shard, _ := c.Locate(key); shard == 0 {
			r.keys = append(r.keys, key)
		}
	}
	for i := range 3 {
		r.restart(i)
	}
	return r
}

// restart restarts a node, which flushes its rows to tables and empties its caches.
func (r *coldRows) restart(node int) {
	r.Stop(node)
	r.Start(node)
	r.WaitReady(node)
	r.Settle()
}

// flipBit flips one bit of a row on the disk of a running node.
func (r *coldRows) flipBit(node int, key string) {
	bitrot.Flip(r.t, r.Nodes[node].DataDir, coldValue(key))
}

// checkValue reads a key, and fails the test unless it has its coldValue.
func (r *coldRows) checkValue(kv *client.Client, key string, options ...client.ReadOption) {
	r.t.Helper()
	if item, err := kv.Get(r.t.Context(), key, options...); !bytes.Equal(item.Value, coldValue(key)) {
		r.t.Errorf("a read of %s returned a wrong value of %d bytes (error %v)", key, len(item.Value), err)
	}
}

// startLoad increments counters at each node until the function stop is called. Every command must succeed and take
// effect exactly once.
func (r *coldRows) startLoad() (stop func()) {
	var running sync.WaitGroup
	done := make(chan struct{})
	for i := range 6 {
		running.Go(func() {
			c := connTo(r.Cluster, i%3)
			defer c.close()
			for want := 1; ; want++ {
				if got, err := c.do("INCR", fmt.Sprint("warm", i)); fmt.Sprint(got) != fmt.Sprint(want) {
					r.t.Errorf("INCR at %v returned %v (error %v), want %d", c, got, err, want)
					return
				}
				select {
				case <-done:
					return
				case <-time.After(callInterval / 4):
				}
			}
		})
	}
	return func() {
		close(done)
		running.Wait()
	}
}

func (r *coldRows) waitRepaired(node int) {
	r.t.Helper()
	wait.For(r.t, "the repair", func() bool {
		return r.Metric(node, "flotilla_damage_found_total") == 1 && r.Metric(node, "flotilla_replicas_damaged") == 0
	})
	r.Settle()
}

// TestAFlippedBitFailsNoRequest damages a row at one replica, and then triggers an access to it. All requests must
// succeed, and the replica must be repaired. The quick run has only the cases "leader-reads" and "leader-applies".
func TestAFlippedBitFailsNoRequest(t *testing.T) {
	t.Parallel()
	write := func(r *coldRows, key string) {
		if n, err := r.Client().Append(r.t.Context(), key, nil); int(n) != len(coldValue(key)) {
			r.t.Errorf("after an empty append %s has %d bytes (error %v), want its old length", key, n, err)
		}
	}
	redis := func(args ...any) func(*coldRows, string) {
		return func(r *coldRows, key string) {
			c := connTo(r.Cluster, r.LeaderOf(key))
			defer c.close()
			if got, err := c.do(append(args, key)...); fmt.Sprintf("%s", got) != string(coldValue(key)) {
				r.t.Errorf("%v returned %.40q (error %v), want the stored value", args, got, err)
			}
		}
	}
	for name, test := range map[string]struct {
		// victimOffset is 0 to damage the leader's row, and 1 to damage a follower's.
		victimOffset int
		trigger      func(r *coldRows, key string)
	}{
		"leader-reads":     {0, redis("GET")},
		"leader-runs":      {0, redis("EVAL", `"local v = redis.pcall('GET', KEYS[1]) redis.call('SET', KEYS[1], v) return v"`, 1)},
		"leader-applies":   {0, write},
		"leader-moves":     {0, func(r *coldRows, key string) { r.MoveShardOf(key) }},
		"follower-applies": {1, write},
		"follower-reads": {1, func(r *coldRows, key string) {
			kv := r.Client()
			for range 60 {
				r.checkValue(kv, key, client.Follower())
			}
		}},
	} {
		if !size.Choose(t, name == "leader-reads" || name == "leader-applies", true) {
			continue
		}
		t.Run(name, func(t *testing.T) {
			nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
				r := newColdRows(t, c)
				c.SetDelay(5 * time.Millisecond)
				key := r.keys[len(r.keys)/2]
				victim := (c.LeaderOf(key) + test.victimOffset) % 3
				r.flipBit(victim, key)
				defer r.startLoad()()
				test.trigger(r, key)
				r.waitRepaired(victim)
				kv := c.Client()
				for _, key := range r.keys {
					r.checkValue(kv, key)
				}
			})
		})
	}
}

func TestAFlippedBitOnEachNodeIsRepaired(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		r := newColdRows(t, c)
		for node := range 3 {
			r.flipBit(node, r.keys[4+3*node])
		}
		defer r.startLoad()()
		kv := c.Client()
		wait.For(t, "each node has found its damage", func() bool {
			damageCount := 0.0
			for node := range 3 {
				r.checkValue(kv, r.keys[4+3*node], client.Follower())
				damageCount += c.Metric(node, "flotilla_damage_found_total")
			}
			return damageCount == 3
		})
		for node := range 3 {
			r.waitRepaired(node)
		}
		for _, key := range r.keys {
			r.checkValue(kv, key)
		}
	})
}

func TestARowThatNoNodeCanReadDeletesNothingElse(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		r := newColdRows(t, c)
		for node := range 3 {
			r.flipBit(node, r.keys[5])
		}
		kv := c.Client()
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := kv.Get(ctx, r.keys[5]); err == nil {
			t.Error("the damaged row was read")
		}
		for node := range 3 {
			wait.For(t, "the replica is marked as damaged", func() bool { return c.Metric(node, "flotilla_replicas_damaged") == 1 })
		}
		c.Kill(0)
		c.Start(0)
		c.WaitReady(0)
		defer r.startLoad()()
		wait.For(t, "the status shows a group without an undamaged copy", func() bool {
			survival := report.SurvivalOf(c.Status())
			return survival.Failures == 0 && len(survival.ShortGroups) == 1 && survival.ShortGroups[0].Copies == 0
		})
		for _, key := range r.keys[9:] {
			r.checkValue(kv, key)
		}
	})
}
