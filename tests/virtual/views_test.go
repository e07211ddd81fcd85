package virtual

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/node"
)

// accountBook has accounts whose balances add up to 0.
type accountBook []string

func openAccounts(t *testing.T, kv *client.Client, n int) (book accountBook) {
	puts := make([]client.Op, n)
	for i := range puts {
		book = append(book, fmt.Sprintf("account/%05d", i))
		puts[i] = client.PutOp(book[i], []byte("0"))
	}
	mustSucceed(t, errorOnly(kv.Batch(t.Context(), puts...)))
	return book
}

func (b accountBook) pay(ctx context.Context, kv *client.Client) error {
	amount := 1 + rand.Int64N(1000)
	return errorOnly(kv.Txn().Then(client.IncrOp(b[rand.N(len(b))], -amount), client.IncrOp(b[rand.N(len(b))], amount)).Commit(ctx))
}

// keepPaying makes payments until the returned function is called. None may fail.
func (b accountBook) keepPaying(t *testing.T, kv *client.Client, payers int, pause time.Duration) (stop func()) {
	var isStopped atomic.Bool
	var paying sync.WaitGroup
	for range payers {
		paying.Go(func() {
			for !isStopped.Load() {
				if err := b.pay(t.Context(), kv); err != nil {
					t.Errorf("a payment has failed: %v", err)
					return
				}
				time.Sleep(rand.N(pause))
			}
		})
	}
	return func() { isStopped.Store(true); paying.Wait() }
}

var errWrongTotal = errors.New("wrong total")

func (b accountBook) check(items []client.Item) error {
	total := 0
	for _, item := range items {
		balance, _ := strconv.Atoi(string(item.Value))
		total += balance
	}
	if total != 0 || len(items) != len(b) {
		return fmt.Errorf("%w: %d of %d accounts add up to %d", errWrongTotal, len(items), len(b), total)
	}
	return nil
}

func (b accountBook) checkScan(scan iter.Seq2[client.Item, error]) error {
	var items []client.Item
	for item, err := range scan {
		if err != nil {
			return err
		}
		items = append(items, item)
	}
	return b.check(items)
}

func (b accountBook) checkResults(results []client.OpResult, err error) error {
	if err != nil {
		return err
	}
	var items []client.Item
	for _, r := range results {
		items = append(items, r.Item)
	}
	return b.check(items)
}

// reports has each way to add up all accounts.
func (b accountBook) reports(ctx context.Context, kv *client.Client) map[string]func() error {
	prefix := client.Prefix("account/")
	return map[string]func() error{
		"Scan":          func() error { return b.checkScan(kv.Scan(ctx, prefix)) },
		"Scan, limited": func() error { return b.checkScan(kv.Scan(ctx, prefix, client.Reverse(), client.Limit(len(b)))) },
		"MultiGet":      func() error { return b.checkResults(kv.MultiGet(ctx, b)) },
		"Txn": func() error {
			txn := kv.Txn()
			for _, key := range b {
				txn.Then(client.GetOp(key))
			}
			result, err := txn.Commit(ctx)
			return b.checkResults(result.Results, err)
		},
		"View": func() error {
			return kv.View(ctx, func(v *client.View) error {
				results, err := v.MultiGet(ctx, b[1:])
				time.Sleep(time.Second)
				first, getErr := v.Get(ctx, b[0])
				return b.checkResults(append(results, client.OpResult{Item: first}), errors.Join(err, getErr))
			})
		},
		"Update": func() error {
			return kv.Update(ctx, func(tx *client.Tx) error { return b.checkScan(tx.Scan(prefix)) })
		},
	}
}

// TestReportsSeeOneMoment adds up accounts beside payments, in each way. Reports may wait for an election, but not fail.
func TestReportsSeeOneMoment(t *testing.T) {
	forEachFault(t, "account/00000", func(s *scenario) {
		book := openAccounts(s.t, s.Client(), 260)
		payer, reader := s.Client(), clientAt(s.t, s.Cluster, benchIP, client.Options{})
		s.scheduleFault(time.Second)
		for range 3 {
			s.every(40*time.Millisecond, func() { _ = book.pay(s.ctx, payer) }) // Any outcome keeps the total.
		}
		for name, report := range book.reports(s.t.Context(), reader) {
			s.every(900*time.Millisecond, func() {
				if err := report(); err != nil {
					s.t.Errorf("%s, %s: %v", name, s.formatFaultOffset(time.Now()), err)
				}
			})
		}
		s.runFault()
	})
}

// withSkewedGroups runs a test with three groups on a node each. Their clocks and their distances from the reader differ.
func withSkewedGroups(t *testing.T, test func(t *testing.T, c *nodetest.Cluster, reader *client.Client)) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Adjust = func(i int, o *node.Options) {
			o.Clock = func() time.Time { return time.Now().Add(time.Duration(i) * 70 * time.Millisecond) }
		}
		c.Bootstrap(3, cluster.Shape{Shards: 32, Groups: 3, Replicas: 1})
		c.WaitForPreferredLeaders = false
		c.SetDelay(3 * time.Millisecond)
		for i, n := range c.Nodes {
			c.Net.SetDelay(benchIP, n.Host, time.Duration(2-i)*11*time.Millisecond)
		}
		test(t, c, clientAt(t, c, benchIP, client.Options{}))
	})
}

// TestReportsTakeNoLocks has so many payments that most views find some between their decision and their last step.
// Shards move meanwhile.
func TestReportsTakeNoLocks(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, _ *client.Client) {
		var prepares atomic.Int64
		reader := clientAt(t, c, "10.2.0.9", client.Options{}, onRequest(func(q *flotillav1.Request) {
			if q.GetTxn().GetStep() == flotillav1.Txn_PREPARE {
				prepares.Add(1)
			}
		}))
		c.Net.SetDelay("10.2.0.9", c.Nodes[0].Host, 15*time.Millisecond)
		book := openAccounts(t, c.Client(), 260)
		defer book.keepPaying(t, c.Client(), 6, 10*time.Millisecond)()
		if err := book.checkScan(reader.Scan(t.Context(), client.NoSnapshot())); !errors.Is(err, errWrongTotal) {
			t.Errorf("a scan with NoSnapshot gives %v, so the test shows nothing", err)
		}
		var reporting sync.WaitGroup
		for name, report := range book.reports(t.Context(), reader) {
			reporting.Go(func() {
				for end := time.Now().Add(3 * time.Second); time.Now().Before(end); {
					if err := report(); err != nil {
						t.Errorf("%s: %v", name, err)
						return
					}
				}
			})
		}
		for _, key := range book[:3] {
			c.WaitMove(c.MoveShardOf(key).Id)
		}
		reporting.Wait()
		if n := prepares.Load(); n > 0 {
			t.Errorf("the reports have locked keys %d times", n)
		}
	})
}

// TestAViewHasTheCausesOfItsWrites raises counters in three groups, one after another and each with its own write.
func TestAViewHasTheCausesOfItsWrites(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, reader *client.Client) {
		keys, writer := keyOfEachGroup(c), c.Client()
		var acknowledged atomic.Int64
		ctx, stop := context.WithCancel(t.Context())
		var writing sync.WaitGroup
		defer writing.Wait()
		defer stop()
		writing.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				mustSucceed(t, errorOnly(writer.Incr(t.Context(), keys[i%3], 1)))
				acknowledged.Add(1)
				time.Sleep(time.Millisecond)
			}
		})
		time.Sleep(time.Second)
		for range 40 {
			before := acknowledged.Load()
			mustSucceed(t, reader.View(ctx, func(v *client.View) error {
				var n [3]int64
				for i, key := range keys {
					item, err := v.Get(ctx, key)
					mustSucceed(t, err)
					n[i], _ = strconv.ParseInt(string(item.Value), 10, 64)
				}
				if n[0] < n[1] || n[1] < n[2] || n[0] > n[2]+1 || n[0]+n[1]+n[2] < before {
					return fmt.Errorf("the view has the counters %v, and %d writes were acknowledged before it", n, before)
				}
				return nil
			}))
		}
	})
}

// TestAViewHasAllOfALargeTransaction writes a large string, a hash with pages and a delete together, in different groups.
func TestAViewHasAllOfALargeTransaction(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, reader *client.Client) {
		keys, writer := keyOfEachGroup(c), c.Client()
		text, hash, mark := keys[0]+"text", keys[1]+"hash", keys[2]+"mark"
		const textBytes, fieldCount = 1<<20 + 100<<10, 300
		write := func(round int) error {
			return writer.Update(t.Context(), func(tx *client.Tx) error {
				fields := make(map[string][]byte)
				for i := range fieldCount {
					fields[fmt.Sprint("field ", i)] = fmt.Appendf(nil, "%100d", round)
				}
				tx.Put(text, []byte(strings.Repeat(fmt.Sprint(round%10), textBytes)))
				tx.Hash(hash).MultiPut(fields)
				tx.Put(mark, fmt.Append(nil, round))
				tx.Put(keys[0]+fmt.Sprint("only ", round), nil)
				tx.Delete(keys[0] + fmt.Sprint("only ", round-1))
				return nil
			})
		}
		mustSucceed(t, write(0))
		var isDone atomic.Bool
		go func() {
			defer isDone.Store(true)
			for round := 1; round <= 15; round++ {
				if err := write(round); err != nil {
					t.Error(err)
				}
			}
		}()
		var reading sync.WaitGroup
		for i := range 4 {
			time.Sleep(time.Duration(i) * 7 * time.Millisecond)
			reading.Go(func() {
				for ctx := t.Context(); !isDone.Load(); {
					err := reader.View(ctx, func(v *client.View) error {
						m, markErr := v.Get(ctx, mark)
						round, _ := strconv.Atoi(string(m.Value))
						s, textErr := v.Get(ctx, text)
						field, hashErr := v.Hash(hash).Get(ctx, "field 7")
						n, countErr := v.Count(ctx, client.Prefix(keys[0]+"only"))
						_, getErr := v.Get(ctx, keys[0]+fmt.Sprint("only ", round))
						if strings.Count(string(s.Value), fmt.Sprint(round%10)) != textBytes || string(field) != fmt.Sprintf("%100d", round) || n != 1 {
							t.Errorf("round %d has the text %.9q, the field %q and %d further keys", round, s.Value, field, n)
						}
						return errors.Join(markErr, textErr, hashErr, countErr, getErr)
					})
					if err != nil {
						t.Error(err)
					}
				}
			})
		}
		reading.Wait()
	})
}

func TestKeysAndDBSizeSeeOneMoment(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, reader *client.Client) {
		tags, kv, redis := keyOfEachGroup(c), c.Client(), connTo(c, 0)
		defer redis.close()
		const keyCount = 4
		var isStopped atomic.Bool
		var renaming sync.WaitGroup
		for n := range keyCount {
			name := func(i int) string { return fmt.Sprint("job", n, tags[i%3]) }
			mustSucceed(t, errorOnly(kv.Put(t.Context(), name(0), nil)))
			renaming.Go(func() {
				for i := 0; !isStopped.Load(); i++ {
					mustSucceed(t, errorOnly(kv.Do(t.Context(), "RENAME", name(i), name(i+1))))
					time.Sleep(rand.N(150 * time.Millisecond)) // Some reads meet no change.
				}
			})
		}
		for range 60 {
			size, sizeErr := redis.do("DBSIZE")
			keys, keysErr := redis.do("KEYS", "job*")
			n, err := reader.Count(t.Context(), client.Prefix("job"))
			mustSucceed(t, errors.Join(sizeErr, keysErr, err))
			if fmt.Sprint(size) != fmt.Sprint(keyCount) || len(keys.([]any)) != keyCount || n != keyCount {
				t.Errorf("DBSIZE gives %v, KEYS %v and Count %d; want %d keys", size, keys, n, keyCount)
			}
		}
		isStopped.Store(true)
		renaming.Wait()
	})
}

// TestAShortScanNeedsNoView scans the first keys beside writes to later ones.
func TestAShortScanNeedsNoView(t *testing.T) {
	withSkewedGroups(t, func(t *testing.T, c *nodetest.Cluster, _ *client.Client) {
		var requests atomic.Int64
		kv := c.Client()
		reader := clientAt(t, c, "10.2.0.9", client.Options{}, onRequest(func(q *flotillav1.Request) {
			if q.Group != 0 {
				requests.Add(1)
			}
		}))
		book := openAccounts(t, kv, 300)
		for i := range 20 {
			requests.Store(0)
			mustSucceed(t, book[:5].checkScan(reader.Scan(t.Context(), client.Limit(5))))
			if n := requests.Load(); n > 3 && i > 0 {
				t.Errorf("scan %d took %d requests, want one for each group", i, n)
			}
			mustSucceed(t, book[200:].pay(t.Context(), kv))
			time.Sleep(50 * time.Millisecond)
		}
	})
}

// TestALongReport pauses a scan, while a shard moves, a leader is cut off and a node is lost.
func TestALongReport(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Shards: 4, Groups: 2})
		c.WaitForPreferredLeaders = false
		kv := c.Client()
		book := openAccounts(t, kv, 30_000)
		var items []client.Item
		for item, err := range kv.Scan(t.Context()) {
			mustSucceed(t, err)
			items = append(items, item)
			switch len(items) {
			case 1:
				for range 100 {
					mustSucceed(t, book.pay(t.Context(), kv))
				}
				c.WaitMove(c.MoveShardOf(book[0]).Id)
			case 3_000:
				c.Isolate(c.LeaderOf(book[0]))
				time.Sleep(time.Minute)
				c.Heal()
			case 6_000:
				c.Kill(c.LeaderOf(book[0]))
			}
		}
		mustSucceed(t, book.check(items))
	})
}

func TestALostViewSaysWhereToGoOn(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 2, Groups: 1, Replicas: 1})
		kv, ctx := c.Client(), t.Context()
		book := openAccounts(t, kv, 10_000)
		var items []client.Item
		var lastErr error
		for item, err := range kv.Scan(ctx) {
			if lastErr = err; err == nil {
				items = append(items, item)
			}
			if len(items) == 1 {
				c.Stop(0)
				c.Start(0)
				c.WaitReady(0)
			}
		}
		interrupted, ok := errors.AsType[*client.ScanInterruptedError](lastErr)
		if !ok || !errors.Is(lastErr, client.ErrViewLost) || !strings.Contains(lastErr.Error(), fmt.Sprintf("After(%q)", items[len(items)-1].Key)) {
			t.Fatalf("the scan has ended with %v, want ErrViewLost and its last key", lastErr)
		}
		mustSucceed(t, book[len(items):].checkScan(kv.Scan(ctx, client.After(interrupted.LastKey))))
	})
}

func TestAViewOnlyReads(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 2, Replicas: 1})
		kv, ctx := c.Client().Database(3), t.Context()
		mustSucceed(t, errorOnly(kv.Put(ctx, "short", []byte("1"), client.TTL(time.Second))))
		mustSucceed(t, errorOnly(kv.Put(ctx, "gone", []byte("1"), client.TTL(time.Millisecond))))
		id, err := kv.Stream("feed").Add(ctx, map[string][]byte{"n": nil})
		mustSucceed(t, err)
		time.Sleep(2 * time.Millisecond)
		var ended *client.View
		mustSucceed(t, kv.View(ctx, func(v *client.View) error {
			ended = v
			mustSucceed(t, errorOnly(kv.Stream("feed").Add(ctx, map[string][]byte{"n": nil})))
			time.Sleep(2 * time.Minute)
			if n, err := v.Count(ctx); n != 2 || err != nil {
				t.Errorf("the view has %d keys (error %v), want those that were live at its moment", n, err)
			}
			if last, err := v.Stream("feed").LastID(ctx); last != id || err != nil {
				t.Errorf("the last ID is %q (error %v), want %q", last, err, id)
			}
			if entries, err := v.Stream("feed").Read(ctx, "0", 5); len(entries) != 1 || err != nil {
				t.Errorf("the stream has %v (error %v), want its first entry", entries, err)
			}
			for _, err := range []error{v.Hash("h").Put(ctx, "f", nil), errorOnly(v.Stream("feed").Read(ctx, id, 1))} {
				if !errors.Is(err, client.ErrInvalid) {
					t.Errorf("got %v, want ErrInvalid", err)
				}
			}
			if n := c.Metric(0, "flotilla_views"); n != 1 {
				t.Errorf("the node reports %v views, want 1", n)
			}
			return nil
		}))
		time.Sleep(time.Second)
		if _, err := ended.Get(ctx, "short"); !errors.Is(err, client.ErrInvalid) || c.Metric(0, "flotilla_views") != 0 {
			t.Errorf("after its end, the view gives %v, and the node has %v views", err, c.Metric(0, "flotilla_views"))
		}
	})
}

func TestAViewObeysTheCurrentRights(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: 4, Groups: 2, Replicas: 1})
		admin, ctx := connTo(c, 0), t.Context()
		defer admin.close()
		mustSucceed(t, errorOnly(admin.do("MSET", "a1", 1, "a2", 1, "b1", 1, "secret", 1)))
		mustSucceed(t, errorOnly(admin.do("ACL", "SETUSER", "ada", "on", ">password", "+@all", "~a*", "~b*")))
		kv := clientAt(t, c, benchIP, client.Options{User: "ada", Password: "password"})
		mustSucceed(t, kv.View(ctx, func(v *client.View) error {
			before, err := v.Count(ctx)
			mustSucceed(t, err)
			mustSucceed(t, errorOnly(admin.do("ACL", "SETUSER", "ada", "resetkeys", "~a*")))
			after, err := v.Count(ctx)
			if _, getErr := v.Get(ctx, "b1"); before != 3 || after != 2 || !errors.Is(getErr, client.ErrDenied) {
				t.Errorf("the view has %d keys, then %d, and a revoked one gives %v; want 3, 2 and ErrDenied", before, after, getErr)
			}
			return err
		}))
		err := kv.Update(ctx, func(tx *client.Tx) error { tx.Put("a3", nil); return errorOnly(tx.Count()) })
		if !errors.Is(err, client.ErrDenied) {
			t.Errorf("a commit that depends on keys that the user may not read gives %v, want ErrDenied", err)
		}
	})
}
