package node

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestMoneyMovesBetweenShards transfers money between accounts in different shards while a
// shard moves, and keeps checking the sum.
func TestMoneyMovesBetweenShards(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		const accounts, clients, startBalance = 8, 6, 100
		account := func(i int) string { return keyIn(shardmap.ShardID(2*i), 16) }
		ctx := longContext(t)
		c := nodes[0].client()
		for i := range accounts {
			if _, err := c.Put(ctx, account(i), []byte(strconv.Itoa(startBalance))); err != nil {
				t.Fatal(err)
			}
		}
		var callers sync.WaitGroup
		var transfers, sums atomic.Int64
		deadline := time.Now().Add(2 * time.Second)
		for i := range clients {
			c := nodes[i%len(nodes)].client()
			callers.Go(func() {
				for time.Now().Before(deadline) {
					from, to := rand.IntN(accounts), rand.IntN(accounts-1)
					if to >= from {
						to++
					}
					if _, err := c.Txn().Then(client.IncrOp(account(from), -1), client.IncrOp(account(to), 1)).Commit(ctx); err != nil {
						t.Errorf("a transfer: %v", err)
						return
					}
					transfers.Add(1)
				}
			})
		}
		sum := func() (sum int) {
			txn := c.Txn()
			for i := range accounts {
				txn.Then(client.GetOp(account(i)))
			}
			r, err := txn.Commit(ctx)
			if err != nil {
				t.Errorf("a read of all accounts: %v", err)
				return accounts * startBalance
			}
			for _, result := range r.Results {
				n, _ := strconv.Atoi(string(result.Item.Value))
				sum += n
			}
			return sum
		}
		callers.Go(func() {
			for time.Now().Before(deadline) {
				if got := sum(); got != accounts*startBalance {
					t.Errorf("the accounts have %d together, want %d", got, accounts*startBalance)
					return
				}
				sums.Add(1)
			}
		})
		cl.MoveShardOf(account(2))
		callers.Wait()
		if got := sum(); got != accounts*startBalance {
			t.Errorf("the accounts have %d together, want %d", got, accounts*startBalance)
		}
		if transfers.Load() < 100 || sums.Load() < 5 {
			t.Errorf("only %d transfers and %d sums", transfers.Load(), sums.Load())
		}
	})
}

// TestAllTouchOneKey runs transactions that each write one shared key and one key of their
// own.
func TestAllTouchOneKey(t *testing.T) {
	inWorld(t, func(t *testing.T, cl *world) {
		nodes := cl.createCluster(3)
		ctx := longContext(t)
		m := nodes[0].ctrl.Maps().Current()
		low, high := shardmap.ShardID(0), shardmap.ShardID(0)
		for shard := range m.Shards {
			if m.Shards[shard].Group < m.Shards[low].Group {
				low = shardmap.ShardID(shard)
			}
			if m.Shards[shard].Group > m.Shards[high].Group {
				high = shardmap.ShardID(shard)
			}
		}
		// The home is the group that decides a transaction. Its other groups are participants.
		for name, hotShard := range map[string]shardmap.ShardID{"at a participant": low, "at the home": high} {
			otherShard := low + high - hotShard
			key, began := "{"+keyIn(hotShard, 16)+"}hot", time.Now()
			var committed atomic.Int64
			var callers sync.WaitGroup
			for i := range 16 {
				c := nodes[i%len(nodes)].client()
				callers.Go(func() {
					for time.Since(began) < time.Second {
						if _, err := c.Txn().Then(client.IncrOp(key, 1), client.IncrOp(fmt.Sprintf("{%s}%d", keyIn(otherShard, 16), i), 1)).Commit(ctx); err != nil {
							t.Errorf("%s: %v", name, err)
							return
						}
						committed.Add(1)
					}
				})
			}
			callers.Wait()
			got, err := nodes[0].client().Get(ctx, key)
			hasFailed := err != nil && !errors.Is(err, client.ErrNotFound)
			if hasFailed || string(got.Value) != fmt.Sprint(committed.Load()) {
				t.Errorf("%s: %d transactions have committed, the key has %q: %v", name, committed.Load(), got.Value, err)
			}
		}
	})
}
