package client

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// newFilledCluster returns a cluster with n keys spread over all shards, a client, and the keys in order.
func newFilledCluster(t *testing.T, n int) (*fakeCluster, *Client, []string) {
	f := newFakeCluster(t, 2)
	c := f.client(Options{})
	var ops []Op
	var keys []string
	for i := range n {
		key := fmt.Sprintf("key-%04d", i)
		keys = append(keys, key)
		ops = append(ops, PutOp(key, []byte(key)))
	}
	results, err := c.Batch(contextWithTimeout(t, 10*time.Second), ops...)
	if err != nil {
		t.Fatal(err)
	}
	for i, r := range results {
		if r.Err != nil || r.Item.Key != keys[i] {
			t.Fatalf("put %d: %+v", i, r)
		}
	}
	return f, c, keys
}

func scanKeys(t *testing.T, c *Client, options ...ScanOption) []string {
	t.Helper()
	var keys []string
	for item, err := range c.Scan(contextWithTimeout(t, 10*time.Second), options...) {
		if err != nil {
			t.Fatal(err)
		}
		keys = append(keys, item.Key)
	}
	return keys
}

func TestScanMergesAllShardsInOrder(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		_, c, keys := newFilledCluster(t, 3000)
		if got := scanKeys(t, c); !slices.Equal(got, keys) {
			t.Fatalf("the scan returned %d keys, want %d; they are sorted: %v", len(got), len(keys), slices.IsSorted(got))
		}
		if got := scanKeys(t, c, Prefix("key-01")); !slices.Equal(got, keys[100:200]) {
			t.Fatalf("by prefix: %d keys from %v", len(got), got[:1])
		}
		if got := scanKeys(t, c, Range("key-0500", "key-0510"), KeysOnly()); !slices.Equal(got, keys[500:510]) {
			t.Fatalf("by range: %v", got)
		}
		if got := scanKeys(t, c, Limit(7)); !slices.Equal(got, keys[:7]) {
			t.Fatalf("with a limit: %v", got)
		}
		if got := scanKeys(t, c, Prefix("no such")); len(got) != 0 {
			t.Fatalf("a prefix without keys: got %v", got)
		}
		for i, wantKey := range []string{"key-0000", "key-0001"} {
			n := 0
			for got, err := range c.Scan(contextWithTimeout(t, 5*time.Second)) {
				n++
				if n <= i {
					continue
				}
				if err != nil || got.Key != wantKey || string(got.Value) != wantKey {
					t.Fatalf("the scan yielded %+v, %v; want the key %q", got, err, wantKey)
				}
				// Leave the loop early, which must not leak goroutines.
				break
			}
		}
		if n, err := c.Count(contextWithTimeout(t, 10*time.Second)); err != nil || n != 3000 {
			t.Fatalf("count: %d, %v", n, err)
		}
	})
}

func TestClearDeletesWhatAScanCovers(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		_, c, keys := newFilledCluster(t, 300)
		if n, err := c.Clear(contextWithTimeout(t, 5*time.Second), Prefix("key-01")); err != nil || n != 100 {
			t.Fatalf("Clear returned %d, %v; want 100", n, err)
		}
		if got := scanKeys(t, c); !slices.Equal(got, slices.Concat(keys[:100], keys[200:])) {
			t.Fatalf("%d keys are left, want the 200 without the prefix", len(got))
		}
	})
}

func TestScanOfARoutingKeyAsksOneShard(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f, c, _ := newFilledCluster(t, 10)
		for i := range 5 {
			if _, err := c.Put(contextWithTimeout(t, 5*time.Second), fmt.Sprintf("user:{7}:%d", i), nil); err != nil {
				t.Fatal(err)
			}
		}
		requestsBefore := 0
		f.withLock(func() { requestsBefore = f.requestCount })
		if got := scanKeys(t, c, Prefix("user:{7}")); len(got) != 5 {
			t.Fatalf("the scan returned %v, want 5 keys", got)
		}
		f.withLock(func() {
			if f.requestCount != requestsBefore+1 {
				t.Errorf("the scan took %d requests, want 1", f.requestCount-requestsBefore)
			}
		})
		for prefix, want := range map[string]bool{"a{b}": true, "a{b": false, "{}x": false, "a{}{b}": false, "ab": false, "{x}{y": true} {
			if hasCompleteTag([]byte(prefix)) != want {
				t.Errorf("hasCompleteTag(%q) is %v, want %v", prefix, !want, want)
			}
		}
	})
}

func TestScanGoesOnWhileShardsMove(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f, c, keys := newFilledCluster(t, 2000)
		n := 0
		f.withLock(func() {
			f.intercept = func(uint64, *flotillav1.Request) (*flotillav1.Response, bool) {
				n++
				if n%5 == 0 {
					s := f.shards[n%fakeShards]
					// Move the shard to the other group. The IDs of the two groups are 2 and 3.
					s.group, s.generation = 5-s.group, s.generation+1
				}
				return nil, false
			}
		})
		if got := scanKeys(t, c); !slices.Equal(got, keys) {
			t.Fatalf("the scan returned %d keys, want all %d in order", len(got), len(keys))
		}
	})
}

func TestScanEndsWithItsError(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f, c, _ := newFilledCluster(t, 100)
		f.withLock(func() {
			f.intercept = func(uint64, *flotillav1.Request) (*flotillav1.Response, bool) {
				return &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM}, false
			}
		})
		yields := 0
		for _, err := range c.Scan(contextWithTimeout(t, 100*time.Millisecond)) {
			yields++
			if !errors.Is(err, ErrNoQuorum) {
				t.Fatalf("got %v, want ErrNoQuorum", err)
			}
		}
		if yields != 1 {
			t.Fatalf("yielded %d times, want once", yields)
		}
		for _, err := range c.Scan(contextWithTimeout(t, time.Second), InShard(fakeShards)) {
			if !errors.Is(err, ErrInvalid) {
				t.Fatalf("a shard that does not exist: %v", err)
			}
		}
	})
}

func TestMultiGetFansOut(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f, c, keys := newFilledCluster(t, 500)
		requestsBefore, messagesBefore := 0, 0
		f.withLock(func() { requestsBefore, messagesBefore = f.requestCount, f.messageCount })
		requestedKeys := append(slices.Clone(keys), "absent")
		results, err := c.MultiGet(contextWithTimeout(t, 5*time.Second), requestedKeys, Follower())
		if err != nil {
			t.Fatal(err)
		}
		for i, r := range results {
			if i < len(keys) && (r.Err != nil || string(r.Item.Value) != keys[i]) {
				t.Fatalf("key %d: %+v", i, r)
			}
		}
		if !errors.Is(results[len(keys)].Err, ErrNotFound) {
			t.Fatalf("the absent one: %+v", results[len(keys)])
		}
		f.withLock(func() {
			if n := f.requestCount - requestsBefore; n > len(keys)/4 {
				t.Errorf("%d requests for %d keys", n, len(keys))
			}
			t.Logf("%d requests in %d messages", f.requestCount-requestsBefore, f.messageCount-messagesBefore)
		})
	})
}

func TestABatchKeepsTheOrderOfAShardAndReportsFailures(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f, c, _ := newFilledCluster(t, 0)
		var ops []Op
		want := ""
		for i := range 400 {
			ops = append(ops, AppendOp("log", fmt.Appendf(nil, "%d,", i)))
			want += fmt.Sprintf("%d,", i)
		}
		ops = append(ops, GetOp("log"))
		results, err := c.Batch(contextWithTimeout(t, 5*time.Second), ops...)
		if err != nil || string(results[400].Item.Value) != want {
			t.Fatalf("Batch returned %v, and its Get %+v; want the appended numbers in order", err, results[400])
		}
		acceptedKey, refusedKey := keyOf(0, "a"), keyOf(1, "a")
		f.withLock(func() {
			f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
				if q.GetShard() == 1 {
					return &flotillav1.Response{Code: flotillav1.Code_INVALID}, false
				}
				return nil, false
			}
		})
		results, err = c.Batch(contextWithTimeout(t, 5*time.Second), PutOp(refusedKey, nil), PutOp(acceptedKey, nil), IncrOp(acceptedKey+"", 1))
		if !errors.Is(err, ErrInvalid) || !errors.Is(results[0].Err, ErrInvalid) || results[1].Err != nil || !errors.Is(results[2].Err, ErrNotAnInteger) {
			t.Fatalf("Batch returned %v and %+v; want the results ErrInvalid, nil and ErrNotAnInteger", err, results)
		}
		if _, err = c.Batch(t.Context(), GetOp(keyOf(0, "none")), PutOp(acceptedKey, nil, IfAbsent())); err != nil {
			t.Errorf("a missing key and a false condition make Batch return %v", err)
		}
		if _, err = c.Batch(t.Context(), IncrOp(acceptedKey, 1)); !errors.Is(err, ErrNotAnInteger) {
			t.Errorf("an increment that has failed makes Batch return %v", err)
		}
	})
}

// A node refuses a request whose values are too large together. The client then sends the operations one by one,
// unless a later operation on the shard has already taken effect.
func TestValuesThatAreTooLargeTogether(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f, c, keys := newFilledCluster(t, 100)
		f.withLock(func() {
			f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
				if len(q.GetOps()) > 1 {
					return &flotillav1.Response{Code: flotillav1.Code_INVALID}, false
				}
				return nil, false
			}
		})
		results, err := c.MultiGet(contextWithTimeout(t, 10*time.Second), keys)
		if err != nil {
			t.Fatal(err)
		}
		for i, r := range results {
			if string(r.Item.Value) != keys[i] {
				t.Errorf("%s is %+v", keys[i], r)
			}
		}
		ops, want := make([]Op, limits.MergedOpsMax+2), ""
		for i := range ops {
			ops[i] = AppendOp("log", fmt.Appendf(nil, "%d,", i))
			if i >= limits.MergedOpsMax {
				want += fmt.Sprintf("%d,", i)
			}
		}
		results, err = c.Batch(contextWithTimeout(t, 10*time.Second), ops...)
		if item, _ := c.Get(contextWithTimeout(t, 5*time.Second), "log"); !errors.Is(err, ErrInvalid) || !errors.Is(results[0].Err, ErrInvalid) || string(item.Value) != want {
			t.Errorf("Batch returned %v, its first result has %v, and the value is %.100q; want ErrInvalid twice, and %q", err, results[0].Err, item.Value, want)
		}
	})
}

func TestARequestOfABatchStaysWithinItsLimits(t *testing.T) {
	var ops []Op
	for range 40 {
		ops = append(ops, GetOp("k"))
	}
	for range 300 {
		ops = append(ops, IncrOp("k", 1))
	}
	for range 10 {
		ops = append(ops, PutOp("k", make([]byte, 100<<10)))
	}
	next := 0
	for _, part := range splitBatch(ops, 0 /* database */, shardmap.Sharding{Shards: fakeShards}) {
		values, bytes := 0, 0
		for i, op := range part.wireOps {
			values += valueCountOf(op)
			bytes += wire.OpBytes(op)
			if part.positions[i] != next {
				t.Fatalf("got op %d, want op %d", part.positions[i], next)
			}
			next++
		}
		if len(part.wireOps) > limits.MergedOpsMax || values > limits.MergedValuesMax || bytes > limits.MergedBytesMax {
			t.Errorf("a request of %d ops, %d values, %d bytes", len(part.wireOps), values, bytes)
		}
	}
	if next != len(ops) {
		t.Fatalf("the parts have %d ops, want %d", next, len(ops))
	}
}

func TestAScanThatIsLeftEarlyWaitsForNothing(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f, c, _ := newFilledCluster(t, 2000)
		f.withLock(func() {
			f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
				// Drop the requests for the third page of each shard.
				return nil, q.GetOps()[0].GetScan().GetLimit() > 4*scanFirstPageKeys
			}
		})
		start, n := time.Now(), 0
		for _, err := range c.Scan(contextWithTimeout(t, 30*time.Second)) {
			if err != nil {
				t.Fatal(err)
			}
			n++
			if n == 20*fakeShards {
				break
			}
		}
		if took := time.Since(start); took > 100*time.Millisecond {
			t.Fatalf("leaving the scan took %v", took)
		}
	})
}

// A scan fails, rather than looping forever, if the server's next key does not advance.
func TestAScanThatDoesNotAdvanceEnds(t *testing.T) {
	for _, c := range []struct {
		start, next string
		refused     bool
	}{
		{start: "", next: ""},
		{start: "", next: "a"},
		{start: "k", next: "k", refused: true},
		{start: "k", next: "a", refused: true},
		{start: "k", next: "k\x00"},
	} {
		p := pageOf(&flotillav1.Result{Next: []byte(c.next)}, &flotillav1.Scan{Start: []byte(c.start)})
		isOtherError := c.refused && !errors.Is(p.err, ErrInternal)
		if (p.err != nil) != c.refused || isOtherError {
			t.Errorf("start %q, next %q: %v", c.start, c.next, p.err)
		}
	}
}

// Scans accept the options of reads.
func TestScanTakesReadOptions(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.client(Options{})
		var consistency flotillav1.Consistency
		f.withLock(func() {
			f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
				consistency = q.GetConsistency()
				return nil, false
			}
		})
		if _, err := c.Count(contextWithTimeout(t, 10*time.Second), Stale(time.Second), InShard(3)); err != nil {
			t.Fatal(err)
		}
		if consistency != flotillav1.Consistency_STALE {
			t.Errorf("the request has the consistency %v, want STALE", consistency)
		}
	})
}

// Shard 0 has the first keys. When it needs its second page, shard 1 still holds all of its first one.
func TestAScanFetchesAheadOnlyBehindSmallValues(t *testing.T) {
	for valueBytes, wantPages := range map[int]int{4 << 10: 1, 4<<10 + 1: 0} {
		loopback.Virtual(t, func(t *testing.T) {
			f := newFakeCluster(t, 1)
			c := f.client(Options{})
			ctx := contextWithTimeout(t, 10*time.Second)
			for i := range 2 * scanFirstPageKeys {
				for shard, prefix := range []string{"a", "b"} {
					if _, err := c.Put(ctx, keyOf(shard, fmt.Sprint(prefix, i, "-")), make([]byte, valueBytes)); err != nil {
						t.Fatal(err)
					}
				}
			}
			var laterPages atomic.Int32
			f.withLock(func() {
				f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
					if q.Shard == 1 && len(q.Ops[0].GetScan().GetStart()) > 0 {
						laterPages.Add(1)
					}
					return nil, false
				}
			})
			for item, err := range c.Scan(ctx) {
				if err != nil {
					t.Fatal(err)
				}
				if item.Key >= "b" {
					time.Sleep(time.Second) // Let all requests arrive.
					break
				}
			}
			if got := int(laterPages.Load()); got != wantPages {
				t.Errorf("with values of %d bytes, the scan has fetched %d pages ahead, want %d", valueBytes, got, wantPages)
			}
		})
	}
}
