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

// keyPerGroup returns one key in each data group, in ascending order of group ID. The group of the last key decides a
// transaction on these keys.
func keyPerGroup(c *processes.Cluster) (keys []string) {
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

// keyWriter writes one key in a tight loop, and measures the longest write.
type keyWriter struct {
	key string

	// mu guards the fields below.
	mu sync.Mutex
	// writeBegan is the start of the current write.
	writeBegan time.Time
	longest    time.Duration
	writes     int64
	err        error
}

func (g *keyWriter) run(ctx context.Context, c *client.Client) {
	for ctx.Err() == nil {
		g.mu.Lock()
		g.writeBegan = time.Now()
		g.mu.Unlock()
		_, err := c.Incr(context.Background(), g.key, 1) // the client's own timeout bounds the write
		g.mu.Lock()
		g.longest = max(g.longest, time.Since(g.writeBegan))
		g.writes++
		if err != nil {
			g.err = err
		}
		g.mu.Unlock()
	}
}

func (g *keyWriter) count() int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.writes
}

// takeLongest returns the longest write since the last call, including a write that is still in progress.
func (g *keyWriter) takeLongest() time.Duration {
	g.mu.Lock()
	defer g.mu.Unlock()
	longest := max(g.longest, time.Since(g.writeBegan))
	g.longest = 0
	return longest
}

// perTransaction is the amount that a transaction adds to each of its keys. A keyWriter adds 1, so a key's value shows
// both how many transactions and how many single writes took effect.
const perTransaction = 1_000_000_000

// transact repeatedly increments all keys in one transaction until ctx ends. It returns the number of acknowledged
// transactions, and the number with an unknown outcome.
func transact(ctx context.Context, c *redis.Client, keys []string) (acked, unknown int64) {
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
			unknown++
			pause(ctx, 10*time.Millisecond) // the node may be down
		}
	}
	return acked, unknown
}

// TestKillsDuringTransactions kills nodes with -9 while all nodes run transactions on two keys in different groups.
// The victim is in turn the leader of the deciding group, the leader of the other group, and a node that only has
// clients. Both keys must become writable again, and each transaction must apply to both keys or to neither.
func TestKillsDuringTransactions(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	groupKeys := keyPerGroup(c)
	keys := []string{groupKeys[0], groupKeys[len(groupKeys)-1]}
	store := c.Client()

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	var running sync.WaitGroup
	writers := []*keyWriter{{key: keys[0]}, {key: keys[1]}}
	for _, g := range writers {
		running.Go(func() { g.run(ctx, store) })
	}
	var acked, unknown [6]int64
	for i := range acked {
		running.Go(func() { acked[i], unknown[i] = transact(ctx, c.Redis(i%3), keys) })
	}

	longestByRole := make(map[string]time.Duration)
	for kill := range soakOrShort(60, 6) {
		leaders := [...]int{c.LeaderOf(keys[0]), c.LeaderOf(keys[1])}
		role := [...]string{"the deciding leader", "the other leader", "a node with clients"}[kill%3]
		victim := map[int]int{0: leaders[1], 1: leaders[0]}[kill%3]
		if kill%3 == 2 {
			victim = slices.IndexFunc([]int{0, 1, 2}, func(i int) bool { return !slices.Contains(leaders[:], i) })
		}
		pause(ctx, time.Duration(rand.IntN(100))*time.Millisecond) // so that the kill can hit any step of a transaction
		for _, g := range writers {
			g.takeLongest()
		}
		c.Kill(victim)
		for _, g := range writers {
			wantWrites := g.count() + 10 // more than one, because the first may have been served before the kill
			wait.For(t, "writes of "+g.key, func() bool { return g.count() >= wantWrites })
			longestByRole[role] = max(longestByRole[role], g.takeLongest())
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
	var total, appliedTransactions [2]int64
	var ackedTotal, unknownTotal int64
	for i := range acked {
		ackedTotal, unknownTotal = ackedTotal+acked[i], unknownTotal+unknown[i]
	}
	for i, g := range writers {
		fmt.Sscan(fmt.Sprint(values[i]), &total[i])
		appliedTransactions[i] = total[i] / perTransaction
		if singleWrites := total[i] % perTransaction; g.err != nil || singleWrites != g.writes {
			t.Errorf("%s: %d single writes took effect, %d were made; last error: %v", g.key, singleWrites, g.writes, g.err)
		}
	}
	if n := appliedTransactions[0]; n != appliedTransactions[1] || n < ackedTotal || n > ackedTotal+unknownTotal {
		t.Errorf("%v transactions took effect on the two keys; %d were acknowledged, and the outcome of %d is unknown", appliedTransactions, ackedTotal, unknownTotal)
	}
	t.Logf("%d transactions, %d with an unknown outcome, %d and %d single writes; the longest write after a kill, by the victim's role: %v", ackedTotal, unknownTotal, writers[0].writes, writers[1].writes, longestByRole)
}

// TestCommandsOfATransaction checks that a transaction's number of log commands depends on its groups, not on its
// shards. The group that decides the transaction needs one command, Decide. Each other group needs two, Prepare and
// Resolve.
func TestCommandsOfATransaction(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	groups := len(keyPerGroup(c))
	rdb := c.Redis(0)
	const transactions, keysEach = 200, 64
	proposedCommands := func() (sum float64) {
		for i := range c.Nodes {
			sum += c.Metric(i, "flotilla_commands_proposed_total")
		}
		return sum
	}
	before := proposedCommands()
	for i := range transactions {
		// Transactions that meet each other's locks would be shared, which takes two more commands.
		keys := numberedKeys(fmt.Sprint("key-", i, "-"), keysEach)
		if err := rdb.MSet(t.Context(), msetArgs(keys, i)...).Err(); err != nil {
			t.Fatal(err)
		}
	}
	commandsPerTxn := (proposedCommands() - before) / transactions
	t.Logf("%.1f commands for a transaction over %d groups", commandsPerTxn, groups)
	if limit := float64(2 * groups); commandsPerTxn > limit+1 { // allow for occasional other commands, such as Forget
		t.Errorf("a transaction on %d keys in %d groups took %.1f commands, want %.0f", keysEach, groups, commandsPerTxn, limit-1)
	}
}
