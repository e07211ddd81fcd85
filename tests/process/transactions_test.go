//go:build process && long

package process

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// apart returns a key of each data group, ascending by the groups' IDs. The group of the last key
// decides about a transaction.
func apart(c *processes.Cluster) (keys []string) {
	shards := shardsOf(c)
	groups := make(map[uint64]bool)
	for _, s := range shards {
		groups[s.Group] = true
	}
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		for i := 0; ; i++ {
			key := fmt.Sprint("key-", i)
			if shards[shardmap.Shard([]byte(key), len(shards))].Group == group {
				keys = append(keys, key)
				break
			}
		}
	}
	return keys
}

// gauge writes a key without pause and measures the longest write.
type gauge struct {
	key string

	mu      sync.Mutex // guards what follows
	began   time.Time  // of the current write
	longest time.Duration
	writes  int64
	err     error
}

func (g *gauge) run(ctx context.Context, c *client.Client) {
	for ctx.Err() == nil {
		g.mu.Lock()
		g.began = time.Now()
		g.mu.Unlock()
		_, err := c.Incr(context.Background(), g.key, 1) // the client's timeout ends it
		g.mu.Lock()
		g.longest = max(g.longest, time.Since(g.began))
		if g.writes++; err != nil {
			g.err = err
		}
		g.mu.Unlock()
	}
}

func (g *gauge) count() int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.writes
}

// take returns the longest write since the last call, which may still be under way.
func (g *gauge) take() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	longest := max(g.longest, time.Since(g.began))
	g.longest = 0
	return longest
}

// Each transaction adds this to each of its keys; a gauge adds 1.
const perTransaction = 1_000_000_000

// transact adds to all keys in one transaction, again and again, and counts the transactions that
// were acknowledged and those that may have taken effect.
func transact(ctx context.Context, c *redis.Client, keys []string) (acked, open int64) {
	for ctx.Err() == nil {
		_, err := c.TxPipelined(context.Background(), func(p redis.Pipeliner) error {
			for _, key := range keys {
				p.IncrBy(context.Background(), key, perTransaction)
			}
			return nil
		})
		if err == nil {
			acked++
		} else {
			open++
			pause(ctx, 10*time.Millisecond) // the node may be down
		}
	}
	return acked, open
}

// TestKillsDuringTransactions kills -9 nodes while each runs transactions on two keys in two
// groups: the leader of the group that decides, the leader of the other one, and a node that only
// has clients in the middle of a transaction. Both keys can be written again, and
// each transaction took effect on both or on none.
func TestKillsDuringTransactions(t *testing.T) {
	c := processes.Found(t, 3, cluster.Shape{})
	all := apart(c)
	keys := []string{all[0], all[len(all)-1]}
	store := c.Client()

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	var running sync.WaitGroup
	gauges := []*gauge{{key: keys[0]}, {key: keys[1]}}
	for _, g := range gauges {
		running.Go(func() { g.run(ctx, store) })
	}
	var acked, open [6]int64
	for i := range acked {
		running.Go(func() { acked[i], open[i] = transact(ctx, c.Redis(i%3), keys) })
	}

	longest := make(map[string]time.Duration)
	for kill := range sized(60, 6) {
		leads := [...]int{c.LeaderOf(keys[0]), c.LeaderOf(keys[1])}
		role := [...]string{"the deciding leader", "the other leader", "a node with clients"}[kill%3]
		victim := map[int]int{0: leads[1], 1: leads[0]}[kill%3]
		if kill%3 == 2 {
			victim = slices.IndexFunc([]int{0, 1, 2}, func(i int) bool { return !slices.Contains(leads[:], i) })
		}
		pause(ctx, time.Duration(rand.IntN(100))*time.Millisecond) // at any point of a transaction
		for _, g := range gauges {
			g.take()
		}
		c.Kill(victim)
		for _, g := range gauges {
			enough := g.count() + 10 // the first of these may have ended before the kill
			wait.For(t, "writes of "+g.key, func() bool { return g.count() >= enough })
			longest[role] = max(longest[role], g.take())
		}
		c.Start(victim)
		c.Settle()
	}
	stop()
	running.Wait()

	values, err := c.Redis(0).MGet(t.Context(), keys...).Result()
	if err != nil {
		t.Fatal(err)
	}
	var total, transacted [2]int64
	var took, may int64
	for i := range acked {
		took, may = took+acked[i], may+open[i]
	}
	for i, g := range gauges {
		fmt.Sscan(fmt.Sprint(values[i]), &total[i])
		transacted[i] = total[i] / perTransaction
		if single := total[i] % perTransaction; g.err != nil || single != g.writes {
			t.Errorf("%s: %d single writes took effect, %d were made; last error: %v", g.key, single, g.writes, g.err)
		}
	}
	if n := transacted[0]; n != transacted[1] || n < took || n > took+may {
		t.Errorf("%v transactions took effect on the two keys; %d were acknowledged, and the outcome of %d is unknown", transacted, took, may)
	}
	t.Logf("%d transactions, %d with an unknown outcome, %d and %d single writes; the longest after a kill of: %v", took, may, gauges[0].writes, gauges[1].writes, longest)
}

// TestCommandsOfATransaction: a transaction costs commands for each group that takes part, and not
// for each shard: Prepare and Resolve at the participants, and Decide at the home.
func TestCommandsOfATransaction(t *testing.T) {
	c := processes.Found(t, 3, cluster.Shape{})
	groups := len(apart(c))
	keys, door := numbered("key", 64), c.Redis(0)
	const transactions = 200
	proposed := func() (sum float64) {
		for i := range c.Nodes {
			sum += c.Metric(i, "flotilla_commands_proposed_total")
		}
		return sum
	}
	before := proposed()
	for i := range transactions {
		if err := door.MSet(t.Context(), pairs(keys, i)...).Err(); err != nil {
			t.Fatal(err)
		}
	}
	each := (proposed() - before) / transactions
	t.Logf("%.1f commands for a transaction over %d groups", each, groups)
	if most := float64(2 * groups); each > most+1 { // now and then others, such as Forget
		t.Errorf("a transaction on %d shards in %d groups took %.1f commands, want %.0f", len(keys), groups, each, most-1)
	}
}
