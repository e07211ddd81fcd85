//go:build process && long

package process

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// useGoRedisAcrossGroups uses go-redis with keys that have no common {tag}, and so belong to any group.
func useGoRedisAcrossGroups(t *testing.T, addrs []string) {
	clientOf := func(i int) *redis.Client {
		c := redis.NewClient(&redis.Options{Addr: addrs[i%len(addrs)]}) // default options
		t.Cleanup(func() { c.Close() })
		return c
	}
	clients := []*redis.Client{clientOf(0), clientOf(1), clientOf(2)}
	ctx, cancel := context.WithTimeout(t.Context(), wait.Deadline)
	defer cancel()
	for _, part := range []struct {
		name string
		run  func(ctx context.Context, t *testing.T, a, b *redis.Client)
	}{
		{"TxPipelined", txPipelined}, {"MSET and MSETNX", msetAcrossGroups}, {"RENAME and COPY", renameAndCopy}, {"WATCH", watchAcrossGroups},
	} {
		t.Run(part.name, func(t *testing.T) {
			if err := clients[0].FlushDB(ctx).Err(); err != nil {
				t.Fatal(err)
			}
			part.run(ctx, t, clients[0], clients[1])
		})
	}
	t.Run("transfers", func(t *testing.T) { transfersAcrossGroups(ctx, t, clients) })
}

// wantValues checks the values of keys. A missing key has the value nil.
func wantValues(ctx context.Context, t *testing.T, c *redis.Client, keys []string, values ...any) {
	t.Helper()
	if got, err := c.MGet(ctx, keys...).Result(); err != nil || !slices.Equal(got, values) {
		t.Errorf("%v are %v, %v; want %v", keys, got, err, values)
	}
}

func txPipelined(ctx context.Context, t *testing.T, a, b *redis.Client) {
	users := numberedKeys("user", 200)
	replies, err := a.TxPipelined(ctx, func(p redis.Pipeliner) error {
		for i, user := range users {
			p.Set(ctx, user, i, 0)
		}
		p.Incr(ctx, "visits")
		p.Del(ctx, users[0], users[1], "nobody")
		p.Exists(ctx, users[0], users[2], "visits")
		p.Get(ctx, users[7])
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	for i, text := range []string{"incr visits: 1", "del user:0 user:1 nobody: 2", "exists user:0 user:2 visits: 2", "get user:7: 7"} {
		if got := replies[len(users)+i].String(); got != text {
			t.Errorf("a reply of the transaction is %q, want %q", got, text)
		}
	}
	wantValues(ctx, t, b, []string{users[1], users[2], users[199], "visits"}, nil, "2", "199", "1")
}

func msetAcrossGroups(ctx context.Context, t *testing.T, a, b *redis.Client) {
	seats := numberedKeys("seat", 40)
	if err := a.MSet(ctx, msetArgs(seats[:20], "Ada")...).Err(); err != nil {
		t.Fatal(err)
	}
	if ok, err := b.MSetNX(ctx, msetArgs(seats[19:], "Bob")...).Result(); err != nil || ok {
		t.Errorf("MSETNX with one key that exists returned %v and error %v, want false", ok, err)
	}
	wantValues(ctx, t, a, seats[19:21], "Ada", nil)
	if ok, err := b.MSetNX(ctx, msetArgs(seats[20:], "Bob")...).Result(); err != nil || !ok {
		t.Errorf("MSETNX with new keys returned %v and error %v, want true", ok, err)
	}
	wantValues(ctx, t, a, []string{seats[19], seats[20], seats[39]}, "Ada", "Bob", "Bob")
}

func renameAndCopy(ctx context.Context, t *testing.T, a, b *redis.Client) {
	drafts, pages := numberedKeys("draft", 20), numberedKeys("page", 20)
	for i := range drafts {
		if err := a.Set(ctx, drafts[i], i, time.Hour).Err(); err != nil {
			t.Fatal(err)
		}
		if n, err := a.Copy(ctx, drafts[i], "copy", 0 /* db */, true /* replace */).Result(); err != nil || n != 1 {
			t.Fatalf("COPY returned %d and error %v, want 1", n, err)
		}
		if err := a.Rename(ctx, drafts[i], pages[i]).Err(); err != nil {
			t.Fatal(err)
		}
		wantValues(ctx, t, b, []string{drafts[i], pages[i], "copy"}, nil, strconv.Itoa(i), strconv.Itoa(i))
		if ttl, err := b.TTL(ctx, pages[i]).Result(); err != nil || ttl < 59*time.Minute {
			t.Errorf("after RENAME the TTL is %v (error %v), want about an hour", ttl, err)
		}
	}
	if n, err := a.Copy(ctx, pages[0], pages[1], 0 /* db */, false /* replace */).Result(); err != nil || n != 0 {
		t.Errorf("COPY to a key that exists returned %d and error %v, want 0", n, err)
	}
}

// watchAcrossGroups checks that a change of any watched key aborts the transaction, whichever group has the key.
func watchAcrossGroups(ctx context.Context, t *testing.T, a, b *redis.Client) {
	watchedKeys := numberedKeys("stock", 10)
	if err := a.MSet(ctx, msetArgs(watchedKeys, 1)...).Err(); err != nil {
		t.Fatal(err)
	}
	placeOrder := func(disturb func() error) error {
		return a.Watch(ctx, func(tx *redis.Tx) error {
			if err := disturb(); err != nil {
				return err
			}
			_, err := tx.TxPipelined(ctx, func(p redis.Pipeliner) error {
				p.Incr(ctx, "orders")
				p.Decr(ctx, watchedKeys[0])
				return nil
			})
			return err
		}, watchedKeys...)
	}
	for _, key := range watchedKeys {
		if err := placeOrder(func() error { return b.Incr(ctx, key).Err() }); !errors.Is(err, redis.TxFailedErr) {
			t.Errorf("EXEC after a change of %s: %v, want it to fail", key, err)
		}
	}
	if err := placeOrder(func() error { return nil }); err != nil {
		t.Error(err)
	}
	wantValues(ctx, t, b, []string{"orders", watchedKeys[0], watchedKeys[9]}, "1", "1", "2")
}

// transfersAcrossGroups moves money between accounts while an auditor checks their total.
func transfersAcrossGroups(ctx context.Context, t *testing.T, clients []*redis.Client) {
	const workers, transfers, balance = 6, 20, 100
	accounts := numberedKeys("account", 12)
	if err := clients[0].MSet(ctx, msetArgs(accounts, balance)...).Err(); err != nil {
		t.Fatal(err)
	}
	transfer := func(c *redis.Client, worker int) error {
		from := rand.IntN(len(accounts))
		source, target := accounts[from], accounts[(from+1+rand.IntN(len(accounts)-1))%len(accounts)]
		return c.Watch(ctx, func(tx *redis.Tx) error {
			sourceBalance, err := tx.Get(ctx, source).Int()
			if err != nil {
				return err
			}
			targetBalance, err := tx.Get(ctx, target).Int()
			if err != nil {
				return err
			}
			_, err = tx.TxPipelined(ctx, func(p redis.Pipeliner) error {
				p.Set(ctx, source, sourceBalance-1, 0)
				p.Set(ctx, target, targetBalance+1, 0)
				p.Incr(ctx, fmt.Sprint("transfers:", worker))
				return nil
			})
			return err
		}, source, target)
	}
	var working, auditing sync.WaitGroup
	for worker := range workers {
		working.Go(func() {
			for done := 0; done < transfers; {
				switch err := transfer(clients[worker%len(clients)], worker); {
				case err == nil:
					done++
				case !errors.Is(err, redis.TxFailedErr):
					t.Errorf("transfer %d of worker %d: %v", done, worker, err)
					return
				}
			}
		})
	}
	auditCtx, stop := context.WithCancel(ctx)
	auditing.Go(func() {
		for auditCtx.Err() == nil {
			if sum, err := sumOf(ctx, clients[2], accounts); err != nil || sum != balance*len(accounts) {
				t.Errorf("the accounts have %d, %v; want %d", sum, err, balance*len(accounts))
				return
			}
		}
	})
	working.Wait()
	stop()
	auditing.Wait()
	wantCounts := make([]any, workers)
	for i := range wantCounts {
		wantCounts[i] = strconv.Itoa(transfers)
	}
	wantValues(ctx, t, clients[1], numberedKeys("transfers", workers), wantCounts...)
}

// sumOf adds up accounts with MGET.
func sumOf(ctx context.Context, c *redis.Client, accounts []string) (sum int, err error) {
	values, err := c.MGet(ctx, accounts...).Result()
	for _, value := range values {
		text, _ := value.(string) // a missing account fails to parse below
		n, parseErr := strconv.Atoi(text)
		sum += n
		err = errors.Join(err, parseErr)
	}
	return sum, err
}
