package virtual

import (
	"errors"
	"fmt"
	"iter"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

func keysOfScan(scan iter.Seq2[client.Item, error]) (keys []string, _ error) {
	for item, err := range scan {
		if err != nil {
			return nil, err
		}
		keys = append(keys, item.Key)
	}
	return keys, nil
}

// TestAnOwnerOpensAtMostThreeAccounts lets sixteen callers check the limit with a range. With a further key or an outbox in
// another group, the range is in a participant or in the home.
func TestAnOwnerOpensAtMostThreeAccounts(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, kv *client.Client) {
		tags, ctx, clients := keyOfEachGroup(c), t.Context(), []*client.Client{kv, c.Client(), c.Client(), c.Client()}
		errFull := errors.New("the owner has three accounts")
		for i, x := range []struct {
			tag, further    string
			scans, isOutbox bool
		}{
			{tag: tags[0]}, {tag: tags[0], scans: true}, {}, {scans: true},
			{tag: tags[0], further: tags[2]}, {tag: tags[2], further: tags[0], scans: true},
			{tag: tags[0], further: tags[0], isOutbox: true}, {tag: tags[0], further: tags[2], isOutbox: true},
			{tag: tags[2], further: tags[0], isOutbox: true, scans: true}, {further: tags[1], isOutbox: true},
		} {
			prefix := fmt.Sprint("owner", i, x.tag, "/")
			open := func(tx *client.Tx, name string) (err error) {
				var n uint64
				if x.scans {
					var keys []string
					keys, err = keysOfScan(tx.Scan(client.Prefix(prefix)))
					n = uint64(len(keys))
				} else {
					n, err = tx.Count(client.Prefix(prefix))
				}
				if err == nil && n >= 3 {
					return errFull
				}
				tx.Put(prefix+name, nil)
				if x.isOutbox {
					tx.Stream(fmt.Sprint(x.further, "outbox", i)).Add(map[string][]byte{"opened": []byte(name)})
				} else if x.further != "" {
					tx.Put(x.further+name, nil)
				}
				return err
			}
			var opened atomic.Int64
			var opening sync.WaitGroup
			for caller := range 16 {
				opening.Go(func() {
					switch err := clients[caller%4].Update(ctx, func(tx *client.Tx) error { return open(tx, fmt.Sprint(caller)) }); {
					case err == nil:
						opened.Add(1)
					case !errors.Is(err, errFull):
						t.Errorf("%+v: %v", x, err)
					}
				})
			}
			opening.Wait()
			n, err := kv.Count(ctx, client.Prefix(prefix))
			entries, lenErr := kv.Stream(fmt.Sprint(x.further, "outbox", i)).Len(ctx)
			if n != 3 || opened.Load() != 3 || (x.isOutbox && entries != 3) || errors.Join(err, lenErr) != nil {
				t.Errorf("%+v: %d callers have opened %d accounts, with %d entries (%v, %v); want 3", x, opened.Load(), n, entries, err, lenErr)
			}
		}
	})
}

// TestRangesPreventWriteSkew lets each of two transactions add a key to the range that the other finds empty.
func TestRangesPreventWriteSkew(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, kv *client.Client) {
		tags, ctx := keyOfEachGroup(c), t.Context()
		for round := range 27 {
			prefixes := []string{fmt.Sprint(tags[round%3], round, "a"), fmt.Sprint(tags[round/3%3], round, "b")}
			var writing sync.WaitGroup
			for i, kv := range []*client.Client{c.Client(), c.Client()} {
				writing.Go(func() {
					mustSucceed(t, kv.Update(ctx, func(tx *client.Tx) error {
						n, err := tx.Count(client.Prefix(prefixes[i]))
						if n == 0 {
							tx.Put(prefixes[1-i], nil)
							tx.Put(fmt.Sprint(tags[round/9], "other", i), nil)
						}
						return err
					}))
				})
			}
			writing.Wait()
			if results, _ := kv.MultiGet(ctx, prefixes); (results[0].Err == nil) == (results[1].Err == nil) {
				t.Errorf("round %d: got %+v, want one of the keys", round, results)
			}
		}
	})
}

// TestAScanInUpdateSeesItsWrites compares random scans and counts with a map.
func TestAScanInUpdateSeesItsWrites(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 2, Replicas: 1})
		kv, random := c.Client().Database(2), rand.New(rand.NewPCG(1, 2))
		for _, prefix := range []string{"{tag}", "none"} {
			stored := make(map[string]bool)
			key := func() string { return fmt.Sprint(prefix, random.IntN(10)) }
			for range 100 {
				attempts := 0
				mustSucceed(t, kv.Update(t.Context(), func(tx *client.Tx) error {
					attempts++
					for range random.IntN(4) {
						if k := key(); random.IntN(2) == 0 {
							tx.Put(k, nil)
							stored[k] = true
						} else {
							tx.Delete(k)
							delete(stored, k)
						}
					}
					start, limit := key(), random.IntN(4)
					options := []client.ScanOption{client.Prefix(prefix), client.Range(start, "")}
					want := slices.DeleteFunc(slices.Sorted(maps.Keys(stored)), func(k string) bool { return k < start })
					if n, err := tx.Count(options...); int(n) != len(want) {
						t.Errorf("from %s, Count gives %d (error %v), want %d", start, n, err, len(want))
					}
					if random.IntN(2) == 0 {
						options = append(options, client.Reverse())
						slices.Reverse(want)
					}
					if limit > 0 {
						want = want[:min(limit, len(want))]
					}
					got, err := keysOfScan(tx.Scan(append(options, client.Limit(limit))...))
					if !slices.Equal(got, want) {
						t.Errorf("from %s with the limit %d, Scan gives %q, want %q", start, limit, got, want)
					}
					return err
				}))
				if attempts != 1 {
					t.Fatalf("a transaction without rivals took %d attempts", attempts)
				}
			}
		}
	})
}

// TestWhatConflictsWithARange writes a key while a transaction runs.
func TestWhatConflictsWithARange(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 2, Replicas: 1})
		kv, ctx := c.Client(), t.Context()
		count := func(tx *client.Tx, p client.ScanOption) error { return errorOnly(tx.Count(p)) }
		scan := func(o client.ScanOption) func(*client.Tx, client.ScanOption) error {
			return func(tx *client.Tx, p client.ScanOption) error { return errorOnly(keysOfScan(tx.Scan(p, o))) }
		}
		firstKey := func(tx *client.Tx, p client.ScanOption) error {
			for _, err := range tx.Scan(p) {
				return err
			}
			return nil
		}
		for i, x := range []struct {
			read     func(*client.Tx, client.ScanOption) error
			written  string
			attempts int
		}{
			{count, "2", 1}, {count, "3", 2}, {scan(client.KeysOnly()), "2", 2}, {scan(client.KeysOnly()), "9", 2},
			{scan(client.Limit(1)), "1", 2}, {scan(client.Limit(1)), "3", 1}, {firstKey, "1", 2}, {firstKey, "4", 1},
		} {
			for _, prefix := range []string{fmt.Sprint("{tag}", i, "/"), fmt.Sprint("none", i, "/")} {
				mustSucceed(t, errorOnly(kv.Batch(ctx, client.PutOp(prefix+"2", nil), client.PutOp(prefix+"4", nil))))
				attempts := 0
				mustSucceed(t, kv.Update(ctx, func(tx *client.Tx) error {
					err := x.read(tx, client.Prefix(prefix))
					if attempts++; attempts == 1 {
						mustSucceed(t, errorOnly(kv.Put(ctx, prefix+x.written, nil)))
					}
					tx.Put("result", nil)
					return err
				}))
				if attempts != x.attempts {
					t.Errorf("a write of %s%s has led to %d attempts, want %d", prefix, x.written, attempts, x.attempts)
				}
			}
		}

		book := openAccounts(t, kv, 10_001)
		for _, writes := range []bool{false, true} {
			var n uint64
			err := kv.Update(ctx, func(tx *client.Tx) (err error) {
				if n, err = tx.Count(client.Prefix("account/")); writes {
					tx.Put("result", nil)
				}
				return err
			})
			if int(n) != len(book) || errors.Is(err, client.ErrInvalid) != writes || (err != nil) != writes {
				t.Errorf("counting too many keys for a commit gives %d and %v, with writes: %t", n, err, writes)
			}
		}
	})
}

// TestEachReadOfAnUpdateCostsTheSame also checks that the reads fit together, while others write.
func TestEachReadOfAnUpdateCostsTheSame(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 16, Groups: 2, Replicas: 1})
		var sentBytes atomic.Int64
		other, ctx := c.Client(), t.Context()
		kv := clientAt(t, c, benchIP, client.Options{}, onRequest(func(q *flotillav1.Request) { sentBytes.Add(int64(q.SizeVT())) }))
		book := openAccounts(t, other, 800)
		bytesFor := func(book accountBook, isBusy bool) int64 {
			sentBytes.Store(0)
			attempts := 0
			mustSucceed(t, kv.Update(ctx, func(tx *client.Tx) error {
				attempts++
				var items []client.Item
				for i, key := range book {
					item, err := tx.Get(key)
					if err != nil {
						return err
					}
					if items = append(items, item); isBusy && i > 70 {
						mustSucceed(t, book.pay(ctx, other))
					}
				}
				return book.check(items)
			}))
			if attempts != 1 {
				t.Errorf("reading %d keys took %d attempts", len(book), attempts)
			}
			return sentBytes.Load()
		}
		if few, many := bytesFor(book[:200], false), bytesFor(book, false); many > 4*few {
			t.Errorf("200 reads send %d bytes, and 800 send %d", few, many)
		}
		bytesFor(book[:200], true)
	})
}
