package virtual

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// clientOfUser creates a user with the given key patterns, and returns a client that is logged in.
func clientOfUser(t *testing.T, c *nodetest.Cluster, ip string, patterns ...any) *client.Client {
	admin := connTo(c, 0)
	defer admin.close()
	_, err := admin.do(append([]any{"ACL", "SETUSER", ip, "on", ">secret", "+@all"}, patterns...)...)
	mustSucceed(t, err)
	return clientAt(t, c, ip, client.Options{User: ip, Password: "secret"})
}

// fillForScans stores keys of all kinds, and returns the values that a scan must show. Some keys lie above the reserved
// names, which separate them from the others.
func fillForScans(t *testing.T, kv *client.Client, mark string) map[string][]byte {
	values := map[string][]byte{"b/large": bytes.Repeat([]byte(mark), 300<<10), "\xff\xffhigh": []byte(mark), "\x00": {}}
	puts := []client.Op{client.PutOp("b/expired", nil, client.TTL(time.Second))}
	for i := range 600 {
		values[fmt.Sprintf("%c/%03d", 'a'+i%3, i)] = []byte(mark)
		if i%10 == 0 {
			values[fmt.Sprintf("b/{tag}%03d", i)] = []byte(mark)
			values[fmt.Sprintf("%c/%03d\x00", 'a'+i%3, i)] = []byte(mark)
		}
	}
	for key, value := range values {
		puts = append(puts, client.PutOp(key, value))
	}
	_, err := kv.Batch(t.Context(), puts...)
	mustSucceed(t, err)
	putLargeHash(t, kv, "b/hash")
	values["b/hash"] = nil
	return values
}

// pagedScan is a scan that is read in pages.
type pagedScan struct {
	prefix, start, end string
	limit              int
	reverse, follower  bool
}

func randomPagedScan(r *rand.Rand) pagedScan {
	pick := func(texts ...string) string { return texts[r.IntN(len(texts))] }
	s := pagedScan{prefix: pick("", "", "b/", "b/{tag}", "c/1"), limit: []int{0, 1, 7, 50, 450}[r.IntN(5)], reverse: r.IntN(4) > 0, follower: r.IntN(3) == 0}
	if s.prefix == "" {
		s.start, s.end = pick("", "a/300", "b/"), pick("", "b/h", "c/200", "\xff\xffz")
	}
	return s
}

// check reads up to three pages, and compares them with the given keys and values.
func (s pagedScan) check(t *testing.T, kv *client.Client, values map[string][]byte) {
	want := slices.DeleteFunc(slices.Sorted(maps.Keys(values)), func(key string) bool {
		return !strings.HasPrefix(key, s.prefix) || key < s.start || (s.end != "" && key >= s.end)
	})
	options := []client.ScanOption{client.Prefix(s.prefix), client.Range(s.start, s.end), client.Limit(s.limit)}
	if s.reverse {
		slices.Reverse(want)
		options = append(options, client.Reverse())
	}
	if s.follower {
		options = append(options, client.Follower())
	}
	if s.limit > 0 {
		want = want[:min(len(want), 3*s.limit)]
	}
	var got []string
	last := ""
	for range 3 {
		for item, err := range kv.Scan(t.Context(), append(options, client.After(last))...) {
			if err != nil || !bytes.Equal(item.Value, values[item.Key]) {
				t.Fatalf("%+v: got a wrong value of %q (%v)", s, item.Key, err)
			}
			got = append(got, item.Key)
			last = item.Key
		}
	}
	if !slices.Equal(got, want) {
		t.Fatalf("%+v:\n got %q\nwant %q", s, got, want)
	}
}

func TestPagesInBothDirections(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 128, Groups: 2})
		kv, restricted := c.Client(), clientOfUser(t, c, "10.2.0.1", "~a/1*", "~b/{tag}*", "~c/*5")
		values, otherValues := fillForScans(t, kv, "0"), fillForScans(t, kv.Database(3), "3")
		readable := maps.Clone(values)
		maps.DeleteFunc(readable, func(key string, _ []byte) bool {
			matchesLast := strings.HasPrefix(key, "c/") && strings.HasSuffix(key, "5")
			return !strings.HasPrefix(key, "a/1") && !strings.HasPrefix(key, "b/{tag}") && !matchesLast
		})
		time.Sleep(2 * time.Second)
		_, err := kv.Get(t.Context(), "b/expired") // This commits the time, which a follower cannot do.
		_, otherErr := kv.Database(3).Get(t.Context(), "b/expired")
		if !errors.Is(err, client.ErrNotFound) || !errors.Is(otherErr, client.ErrNotFound) {
			t.Fatal(err, otherErr)
		}
		r := rand.New(rand.NewPCG(1, 2))
		for i := range 12 {
			if i == 6 {
				c.MoveShardOf("b/{tag}")
			}
			randomPagedScan(r).check(t, kv, values)
			randomPagedScan(r).check(t, kv.Database(3), otherValues)
			randomPagedScan(r).check(t, restricted, readable)
		}
	})
}

func TestAScanBackwardsSkipsNoDamagedKey(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		r := newColdRows(t, c)
		for node := range 3 {
			r.flipBit(node, r.keys[5])
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var lastErr error
		for item, err := range c.Client().Scan(ctx, client.InShard(0), client.Reverse()) {
			if lastErr = err; err == nil && item.Key <= r.keys[5] {
				t.Fatalf("the scan returned %s, although %s is unreadable", item.Key, r.keys[5])
			}
		}
		if lastErr == nil {
			t.Error("the scan ended without an error")
		}
	})
}

func TestAClearWritesOnlyToShardsWithKeys(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		const shards = 256
		c.Bootstrap(1, cluster.Shape{Shards: shards, Groups: 2})
		var clears atomic.Int64
		admin := c.Client()
		for db := range 2 {
			kv := clientAt(t, c, fmt.Sprint("10.2.0.", 1+db), client.Options{}, countRequests[*flotillav1.Op_Clear](&clears)).Database(db)
			mustRunCommand(t, kv, "MSET", "old/1{a}", 1, "old/2{a}", 1, "old/3{b}", 1, "other", 1)
			putLargeHash(t, kv, "old/4{c}")
			for _, x := range []struct {
				options              []client.ScanOption
				keys, left, requests uint64
			}{
				{[]client.ScanOption{client.Prefix("old/")}, 4, 1, 3},
				{[]client.ScanOption{client.Prefix("old/")}, 0, 1, 1},
				{[]client.ScanOption{client.Range("os", "p")}, 1, 0, 1},
				{nil, 0, 0, shards},
			} {
				clears.Store(0)
				n, err := kv.Clear(t.Context(), x.options...)
				left, countErr := admin.Database(db).Count(t.Context())
				if err != nil || countErr != nil || n != x.keys || left != x.left || uint64(clears.Load()) != x.requests {
					t.Errorf("database %d: cleared %d keys with %d writes, and left %d (%v, %v); want %+v", db, n, clears.Load(), left, err, countErr, x)
				}
			}
		}

		// A user's clear also deletes the keys that the user may write but not read.
		for i, x := range []struct {
			patterns []any
			keys     uint64
		}{{[]any{"%W~old/*", "%R~old/1*"}, 1}, {[]any{"%W~old/*"}, 0}} {
			mustRunCommand(t, admin, "MSET", "old/1{a}", 1, "old/3{b}", 1)
			n, err := clientOfUser(t, c, fmt.Sprint("10.2.1.", 1+i), x.patterns...).Clear(t.Context(), client.Prefix("old/"))
			if left, countErr := admin.Count(t.Context()); n != x.keys || left != 0 || err != nil || countErr != nil {
				t.Errorf("with %v: counted %d keys and left %d (%v, %v), want %d and none", x.patterns, n, left, err, countErr, x.keys)
			}
		}
		if _, err := clientOfUser(t, c, "10.2.2.1", "%R~*").Clear(t.Context(), client.Prefix("none/")); !errors.Is(err, client.ErrDenied) {
			t.Errorf("a clear of no keys by a user who may only read returned %v, want ErrDenied", err)
		}
	})
}

// A receipt of ONCE outlives its key. A clear of a prefix does not look for it, but a clear of the database does.
func TestOnlyAWholeClearSeeksReceipts(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 256, Groups: 1})
		kv, redis := c.Client(), connTo(c, 0)
		defer redis.close()
		runsAgain := func() bool {
			_, err := redis.do("ONCE", "id", 600, "INCR", "old/1{a}")
			mustSucceed(t, err)
			deleted, err := kv.Delete(t.Context(), "old/1{a}")
			mustSucceed(t, err)
			return deleted.Existed
		}
		runsAgain()
		mustRunCommand(t, kv, "SET", "old/3{b}", 1)
		if _, err := kv.Clear(t.Context(), client.Prefix("old/")); err != nil || runsAgain() {
			t.Errorf("the command ran again after a clear of its prefix (%v)", err)
		}
		if _, err := kv.Clear(t.Context()); err != nil || !runsAgain() {
			t.Errorf("the command did not run again after a clear of the database (%v)", err)
		}
	})
}
