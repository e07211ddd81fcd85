package virtual

import (
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// keepWriting has each of several writers call write with 0, 1, 2 and so on, until the returned function is called.
func keepWriting(writers int, pause time.Duration, write func(writer, i int)) (stop func()) {
	var isStopped atomic.Bool
	var writing sync.WaitGroup
	for writer := range writers {
		writing.Go(func() {
			for i := 0; !isStopped.Load(); i++ {
				write(writer, i)
				time.Sleep(rand.N(pause))
			}
		})
	}
	return func() { isStopped.Store(true); writing.Wait() }
}

func countKeys(t *testing.T, kv *client.Client, prefix string) uint64 {
	n, err := kv.Count(t.Context(), client.Prefix(prefix))
	mustSucceed(t, err)
	return n
}

// inline quotes a script for conn.do, which sends inline commands.
func inline(script string) string { return strconv.Quote(script) }

// lastOfMulti runs commands in a transaction, and returns the reply to the last.
func lastOfMulti(redis *conn, commands ...[]any) (any, error) {
	for _, command := range append([][]any{{"MULTI"}}, commands...) {
		if _, err := redis.do(command...); err != nil {
			return nil, err
		}
	}
	replies, err := redis.do("EXEC")
	if err != nil {
		return nil, err
	}
	return replies.([]any)[len(commands)-1], nil
}

// TestListingsInProgramsSeeOneMoment counts keys that keep getting new names in other groups.
func TestListingsInProgramsSeeOneMoment(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, _ *client.Client) {
		tags, kv, redis := keyOfEachGroup(c), c.Client(), connTo(c, 0)
		defer redis.close()
		const keyCount = 4
		name := func(n, i int) string { return fmt.Sprint("job", n, "/", i, tags[i%3]) }
		for n := range keyCount {
			mustSucceed(t, errorOnly(kv.Put(t.Context(), name(n, 0), []byte("1"))))
		}
		defer keepWriting(keyCount, 50*time.Millisecond, func(n, i int) {
			if _, err := kv.Do(t.Context(), "RENAME", name(n, i), name(n, i+1)); err != nil {
				t.Error(err)
			}
		})()
		script := func(command, source string) func() (any, error) {
			return func() (any, error) { return redis.do(command, inline(source), 0) }
		}
		const sum = `local n = 0 for _, k in ipairs(redis.call('KEYS', 'job*')) do n = n + redis.call('GET', k) end return n`
		for way, count := range map[string]func() (any, error){
			"DBSIZE in MULTI": func() (any, error) { return lastOfMulti(redis, []any{"DBSIZE"}) },
			"DBSIZE in a MULTI that writes": func() (any, error) {
				return lastOfMulti(redis, []any{"SELECT", 1}, []any{"INCR", "n"}, []any{"SELECT", 0}, []any{"DBSIZE"})
			},
			"KEYS in a script": script("EVAL", `return #redis.call('KEYS', '*')`),
			"SCAN in a script": script("EVAL", `return #redis.call('SCAN', 0, 'MATCH', 'job*')[2]`),
			"two listings":     script("EVAL", `return #redis.call('KEYS', 'job*') * 2 - redis.call('DBSIZE')`),
			"a sum":            script("EVAL", sum),
			"a read-only sum":  script("EVAL_RO", sum),
		} {
			for range 8 {
				if n, err := count(); n != keyCount {
					t.Errorf("%s gives %v, %v; want %d", way, n, err, keyCount)
					break
				}
			}
		}
	})
}

// TestAListingAgreesWithOtherReads compares the number of keys with a counter that changes with it, while shards move.
func TestAListingAgreesWithOtherReads(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, _ *client.Client) {
		kv, redis := c.Client(), connTo(c, 0)
		defer redis.close()
		defer keepWriting(2, 20*time.Millisecond, func(writer, i int) {
			put := client.PutOp(fmt.Sprint("job", writer, "/", i), nil)
			if _, err := kv.Txn().Then(put, client.IncrOp("count", 1)).Commit(t.Context()); err != nil {
				t.Error(err)
			}
		})()
		const difference = `return #redis.call('KEYS', 'job*') - (redis.call('GET', 'count') or 0)`
		for range 2 {
			move := c.MoveShardOf("count")
			for range 10 {
				if n, err := redis.do("EVAL", inline(difference), 0); n != 0 {
					t.Errorf("the difference is %v, %v; want 0", n, err)
				}
			}
			c.WaitMove(move.Id)
		}
	})
}

// TestAListingAgreesWithPages reads a large hash, whose pages change with the keys of a listing.
func TestAListingAgreesWithPages(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, _ *client.Client) {
		kv, redis := c.Client(), connTo(c, 0)
		defer redis.close()
		hash := "hash" + keyOfEachGroup(c)[0]
		const fill = `for i = 1, 2000 do redis.call('HSET', KEYS[1], 'field' .. i, string.rep('x', 50)) end return 0`
		mustSucceed(t, errorOnly(kv.Do(t.Context(), "EVAL", fill, 1, hash)))
		defer keepWriting(1, 100*time.Millisecond, func(_, i int) {
			const add = `redis.call('HINCRBY', KEYS[1], 'count', 1) redis.call('SET', KEYS[2], 1) return 0`
			if _, err := kv.Do(t.Context(), "EVAL", add, 2, hash, fmt.Sprint("job", i, hash)); err != nil {
				t.Error(err)
			}
		})()
		// If the script declared the hash, the writer would wait for it.
		const difference = `return #redis.call('KEYS', 'job*') - (redis.call('HGET', ARGV[1], 'count') or 0)`
		for range 60 {
			if n, err := redis.do("EVAL", inline(difference), 0, hash); n != 0 {
				t.Errorf("the difference is %v, %v; want 0", n, err)
			}
		}
	})
}

// TestAScriptStoresATotal has a script add up accounts that always change, so that it needs fences.
func TestAScriptStoresATotal(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, _ *client.Client) {
		kv := c.Client()
		book := openAccounts(t, kv, 20)
		defer keepWriting(4, 5*time.Millisecond, func(writer, i int) {
			from, to, receipt := book[rand.N(len(book))], book[rand.N(len(book))], fmt.Sprint("receipt/", writer, "/", i)
			if _, err := kv.Txn().Then(client.IncrOp(from, -1), client.IncrOp(to, 1), client.PutOp(receipt, nil)).Commit(t.Context()); err != nil {
				t.Error(err)
			}
		})()
		const store = `local n = 0 for _, k in ipairs(redis.call('KEYS', 'account/*')) do n = n + redis.call('GET', k) end
			redis.call('RPUSH', 'totals', n) return n`
		redis := connTo(c, 0)
		defer redis.close()
		for range 10 {
			if total, err := redis.do("EVAL", inline(store), 0); total != 0 {
				t.Errorf("the total is %v, %v; want 0", total, err)
			}
		}
	})
}

// TestAScriptFindsKeysThroughAListing derives the name of a further key from each listed one. The script fails at the first
// that it lacks, so it must not need a round trip for each.
func TestAScriptFindsKeysThroughAListing(t *testing.T) {
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 32, Groups: 3})
		c.SetDelay(5 * time.Millisecond)
		kv := c.Client()
		const users = 2000
		balance := func(user int) string { return fmt.Sprint("balance/user/", user) }
		var puts []client.Op
		for user := range users {
			puts = append(puts, client.PutOp(fmt.Sprint("user/", user), nil), client.PutOp(balance(user), []byte("1")))
		}
		mustSucceed(t, errorOnly(kv.Batch(t.Context(), puts...)))
		defer keepWriting(4, 5*time.Millisecond, func(int, int) {
			if _, err := kv.Txn().Then(client.IncrOp(balance(rand.N(users)), -1), client.IncrOp(balance(rand.N(users)), 1)).Commit(t.Context()); err != nil {
				t.Error(err)
			}
		})()
		const sum = `local n = 0 for _, k in ipairs(redis.call('KEYS', 'user/*')) do n = n + redis.call('GET', 'balance/' .. k) end return n`
		redis := connTo(c, 0)
		defer redis.close()
		for range 5 {
			if n, err := redis.do("EVAL", inline(sum), 0); n != users {
				t.Errorf("the sum is %v, %v; want %d", n, err, users)
			}
		}
	})
}

const deleteJobs = `local keys = redis.call('KEYS', 'job*') for _, k in ipairs(keys) do redis.call('DEL', k) end return #keys`

// TestAProgramDeletesKeysThatAreRenamed checks that no key escapes under a new name.
func TestAProgramDeletesKeysThatAreRenamed(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, _ *client.Client) {
		tags, kv, redis := keyOfEachGroup(c), c.Client(), connTo(c, 0)
		defer redis.close()
		name := func(n, i int) string { return fmt.Sprint("job", n, tags[i%3]) }
		for way, deleteAll := range map[string]func() (any, error){
			"a script":          func() (any, error) { return redis.do("EVAL", inline(deleteJobs), 0) },
			"FLUSHDB in MULTI":  func() (any, error) { return lastOfMulti(redis, []any{"FLUSHDB"}) },
			"FLUSHALL in MULTI": func() (any, error) { return lastOfMulti(redis, []any{"FLUSHALL"}) },
		} {
			for range 6 {
				const keyCount = 4
				for n := range keyCount {
					mustSucceed(t, errorOnly(kv.Put(t.Context(), name(n, 0), nil)))
				}
				stop := keepWriting(keyCount, 150*time.Millisecond, func(n, i int) {
					if _, err := kv.Do(t.Context(), "RENAME", name(n, i), name(n, i+1)); err != nil && !strings.Contains(err.Error(), "no such key") {
						t.Error(err)
					}
				})
				_, err := deleteAll()
				stop()
				if left := countKeys(t, kv, "job"); left != 0 || err != nil {
					t.Errorf("%s has left %d keys, with the error %v", way, left, err)
					mustSucceed(t, errorOnly(redis.do("FLUSHDB")))
				}
			}
		}
	})
}

// TestListingsDoNotStarve counts and deletes many keys, while others add and overwrite keys of the same prefix. Further
// writers create and delete keys of another prefix.
func TestListingsDoNotStarve(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, _ *client.Client) {
		kv, redis := c.Client(), connTo(c, 0)
		defer redis.close()
		const keyCount = 50_000
		puts := make([]client.Op, keyCount)
		for i := range puts {
			puts[i] = client.PutOp(fmt.Sprint("job/old/", i), nil)
		}
		mustSucceed(t, errorOnly(kv.Batch(t.Context(), puts...)))
		defer keepWriting(12, 5*time.Millisecond, func(writer, i int) {
			name := func(prefix string, i int) string { return fmt.Sprint(prefix, writer, "/", i) }
			ops := []client.Op{client.PutOp(name("job/new/", i), nil), client.PutOp(fmt.Sprint("job/old/", rand.N(100)), nil)}
			if writer >= 4 {
				ops = []client.Op{client.PutOp(name("brief/", i+1), nil), client.DeleteOp(name("brief/", i))}
			}
			if _, err := kv.Batch(t.Context(), ops...); err != nil {
				t.Error(err)
			}
		})()
		atLeast := func(n any, err error) {
			t.Helper()
			if count, _ := n.(int); count < keyCount {
				t.Errorf("got %v, %v; want at least %d", n, err, keyCount)
			}
		}
		atLeast(lastOfMulti(redis, []any{"DBSIZE"}))
		atLeast(lastOfMulti(redis, []any{"SET", "job/mine", 1}, []any{"DBSIZE"}))
		atLeast(redis.do("EVAL", inline(deleteJobs), 0))
		if left := countKeys(t, kv, "job/old/"); left > 100 {
			t.Errorf("%d old keys are left, want at most the 100 that are written again", left)
		}
	})
}

// TestScriptsKeepAQuota has many scripts create a key while the quota has room for three more.
func TestScriptsKeepAQuota(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, _ *client.Client) {
		kv := c.Client()
		const take = `if #redis.call('KEYS', ARGV[1] .. '*') < tonumber(ARGV[2]) then redis.call('SET', KEYS[1], 1) end return 0`
		book := openAccounts(t, kv, 10_500) // more than a Tx may count
		for _, x := range []struct {
			prefix         string
			taken, scripts int
		}{{"seat/", 0, 16}, {"account/", len(book), 6}} {
			quota := x.taken + 3
			var taking sync.WaitGroup
			for i := range x.scripts {
				taking.Go(func() {
					if _, err := kv.Do(t.Context(), "EVAL", take, 1, fmt.Sprint(x.prefix, "new", i), x.prefix, quota); err != nil {
						t.Error(err)
					}
				})
			}
			taking.Wait()
			if n := countKeys(t, kv, x.prefix); int(n) != quota {
				t.Errorf("there are %d keys with %s, want %d", n, x.prefix, quota)
			}
		}
	})
}
