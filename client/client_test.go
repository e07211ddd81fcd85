package client

import (
	"context"
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/routing/nodeapi"
	"github.com/flotilla-kv/flotilla/internal/testkit/loopback"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

func TestMethodsOnOneKey(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c := newFakeCluster(t, 3).client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)

		if _, err := c.Get(ctx, "k"); !errors.Is(err, ErrNotFound) {
			t.Fatalf("get of an absent key: %v", err)
		}
		putResult, err := c.Put(ctx, "k", []byte("one"))
		if err != nil || putResult.Version == 0 || putResult.Existed {
			t.Fatalf("put: %+v, %v", putResult, err)
		}
		item, err := c.Get(ctx, "k")
		if err != nil || string(item.Value) != "one" || item.Version != putResult.Version || item.Key != "k" {
			t.Fatalf("get: %+v, %v", item, err)
		}
		if putResult, err = c.Put(ctx, "k", []byte("two"), Previous(), TTL(1500*time.Microsecond)); err != nil || string(putResult.Previous) != "one" {
			t.Fatalf("put with previous: %+v, %v", putResult, err)
		}
		// The fake cluster's clock stays at 0, so the expiry time equals the TTL, rounded up to milliseconds.
		if item, _ = c.Get(ctx, "k"); item.Expires.UnixMilli() != 2 {
			t.Fatalf("a TTL of 1.5 ms became %v", item.Expires)
		}
		if n, err := c.Incr(ctx, "n", 5); err != nil || n != 5 {
			t.Fatalf("incr: %d, %v", n, err)
		}
		if _, err := c.Incr(ctx, "k", 5); !errors.Is(err, ErrNotAnInteger) {
			t.Fatalf("incr of a word: %v", err)
		}
		if n, err := c.Append(ctx, "k", []byte("!")); err != nil || n != 4 {
			t.Fatalf("append: %d, %v", n, err)
		}
		if err := c.Expire(ctx, "nobody", time.Second); !errors.Is(err, ErrNotFound) {
			t.Fatalf("expire of an absent key: %v", err)
		}
		if d, err := c.Delete(ctx, "k"); err != nil || !d.Existed {
			t.Fatalf("delete: %+v, %v", d, err)
		}
		if d, err := c.Delete(ctx, "k"); err != nil || d.Existed {
			t.Fatalf("delete again: %+v, %v", d, err)
		}
	})
}

func TestConditions(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c := newFakeCluster(t, 1).client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		if _, err := c.CompareAndSwap(ctx, "k", nil, []byte("a")); err != nil {
			t.Fatal(err)
		}
		_, err := c.CompareAndSwap(ctx, "k", []byte("x"), []byte("b"))
		var conditionErr *ConditionError
		if !errors.Is(err, ErrConditionFailed) || !errors.As(err, &conditionErr) || !conditionErr.Present || string(conditionErr.Found.Value) != "a" {
			t.Fatalf("cas over another value: %v", err)
		}
		if _, err := c.CompareAndSwap(ctx, "k", []byte("a"), []byte("b")); err != nil {
			t.Fatal(err)
		}
		_, err = c.Put(ctx, "absent", nil, IfPresent())
		if !errors.As(err, &conditionErr) || conditionErr.Present {
			t.Fatalf("put if present of an absent key: %v", err)
		}
		if _, err := c.Put(ctx, "k", nil, IfVersion(conditionErr.Found.Version+99)); !errors.Is(err, ErrConditionFailed) {
			t.Fatalf("put over another version: %v", err)
		}
	})
}

// Every API returns an empty value as a non-nil slice, so that it differs from an absent one.
func TestEmptyValues(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c := newFakeCluster(t, 1).client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		if put, err := c.Put(ctx, "k", nil, Previous()); err != nil || put.Previous != nil {
			t.Fatalf("the value before a first put is %#v, %v", put.Previous, err)
		}
		values := map[string][]byte{}
		item, err := c.Get(ctx, "k")
		if err != nil {
			t.Fatal(err)
		}
		values["Get"] = item.Value
		for item, err := range c.Scan(ctx) {
			if err != nil {
				t.Fatal(err)
			}
			values["Scan"] = item.Value
		}
		got, err := c.MultiGet(ctx, []string{"k"})
		if err != nil {
			t.Fatal(err)
		}
		values["MultiGet"] = got[0].Item.Value
		var conditionErr *ConditionError
		if _, err := c.Put(ctx, "k", nil, IfValue([]byte("x"))); !errors.As(err, &conditionErr) {
			t.Fatal(err)
		}
		values["ConditionError"] = conditionErr.Found.Value
		put, err := c.Put(ctx, "k", nil, Previous())
		if err != nil {
			t.Fatal(err)
		}
		values["Previous"] = put.Previous
		for method, value := range values {
			if value == nil || len(value) != 0 {
				t.Errorf("%s returned %#v, want an empty, non-nil value", method, value)
			}
		}
		if _, err := c.CompareAndSwap(ctx, "k", item.Value, []byte("new")); err != nil {
			t.Errorf("CompareAndSwap with the value that Get returned: %v", err)
		}
		if deleted, err := c.Delete(ctx, "k"); err != nil || deleted.Previous != nil {
			t.Errorf("Delete returned a previous value that was not requested: %#v, %v", deleted.Previous, err)
		}
	})
}

// A list or a hash of a Redis client has no value that Get could return.
func TestKeysOfAnotherType(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
			return &flotillav1.Response{Compared: true, Results: []*flotillav1.Result{{Status: flotillav1.Result_WRONG_TYPE, Existed: true, Type: 1, Version: 7}}}, false
		}
		c := f.client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		if item, err := c.Get(ctx, "k"); !errors.Is(err, ErrWrongType) {
			t.Errorf("Get: %+v, %v", item, err)
		}
		if r, err := c.Txn().Then(GetOp("k")).Commit(ctx); err != nil || r.Results[0].Err != ErrWrongType {
			t.Errorf("GetOp: %+v, %v", r, err)
		}
		if _, err := c.Incr(ctx, "k", 1); !errors.Is(err, ErrWrongType) {
			t.Errorf("Incr: %v", err)
		}
	})
}

func TestExpiryOptions(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c := newFakeCluster(t, 1).client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		const year = 365 * 24 * time.Hour
		for name, test := range map[string]struct {
			option PutOption
			// ms is the expected expiry time in Unix milliseconds, or 0 for none. The fake cluster's clock stays at 0.
			ms int64
		}{
			"a year":                 {TTL(year), year.Milliseconds()},
			"the longest":            {TTL(1<<63 - 1), (1<<63-1)/1_000_000 + 1},
			"none":                   {TTL(0), 0},
			"just passed":            {TTL(-1), 1},
			"passed long ago":        {TTL(-year), 1},
			"an item without expiry": {ExpireAt(Item{}.Expires), 0},
			"a time long ago":        {ExpireAt(time.Unix(0, 0).Add(year)), year.Milliseconds()},
		} {
			if _, err := c.Put(ctx, "k", nil, test.option); err != nil {
				t.Fatal(err)
			}
			if item, err := c.Get(ctx, "k"); err != nil || !item.Expires.Equal(expiry(test.ms)) {
				t.Errorf("%s: expires %v, %v", name, item.Expires, err)
			}
		}
		for ttl, ms := range map[time.Duration]int64{year: year.Milliseconds(), time.Millisecond: 1, -1: 1, -year: 1} {
			if err := c.Expire(ctx, "k", ttl); err != nil {
				t.Fatal(err)
			}
			if item, _ := c.Get(ctx, "k"); item.Expires.UnixMilli() != ms {
				t.Errorf("Expire(%v): expires %v", ttl, item.Expires)
			}
		}
	})
}

// The last option of each kind wins, so that a caller can append an option to its defaults.
func TestLaterExpiryOptions(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c := newFakeCluster(t, 1).client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		for name, test := range map[string]struct {
			options []PutOption
			// ms is the expected expiry time, as in TestExpiryOptions.
			ms int64
		}{
			"a TTL after a negative one":          {[]PutOption{TTL(-1), TTL(time.Second)}, 1000},
			"a negative TTL after a positive one": {[]PutOption{TTL(time.Second), TTL(-1)}, 1},
			"TTL 0 after a negative TTL":          {[]PutOption{TTL(-1), TTL(0)}, 0},
			"the zero time after a real time":     {[]PutOption{ExpireAt(time.Unix(1, 0)), ExpireAt(time.Time{})}, 0},
		} {
			if r, err := c.Txn().Then(PutOp("k", nil, test.options...)).Commit(ctx); err != nil || !r.Results[0].Item.Expires.Equal(expiry(test.ms)) {
				t.Errorf("%s: %+v, %v", name, r.Results, err)
			}
		}
	})
}

// DeleteVersion(0) requires the key to be absent, so it does not delete a key that was created in the meantime.
func TestDeleteVersion(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c := newFakeCluster(t, 1).client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		if deleted, err := c.Delete(ctx, "k", DeleteVersion(0)); err != nil || deleted.Existed {
			t.Errorf("version 0 of an absent key: %+v, %v", deleted, err)
		}
		put, err := c.Put(ctx, "k", nil)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Delete(ctx, "k", DeleteVersion(0)); !errors.Is(err, ErrConditionFailed) {
			t.Errorf("version 0 of an existing key: %v", err)
		}
		if deleted, err := c.Delete(ctx, "k", DeleteVersion(put.Version)); err != nil || !deleted.Existed {
			t.Errorf("the key's current version: %+v, %v", deleted, err)
		}
	})
}

// If the cluster is replaced by a new one, an existing client reports ErrOtherCluster, and that its writes had no
// effect. A new client works.
func TestAnotherCluster(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		c := f.client(Options{})
		if _, err := c.Put(contextWithTimeout(t, 10*time.Second), "k", nil); err != nil {
			t.Fatal(err)
		}
		f.withLock(func() { f.clusterID = "new" })
		// noEffectCount counts the writes that are known to have had no effect. A write has an unknown outcome instead
		// if its deadline passes while an attempt is in flight.
		noEffectCount := 0
		for range 20 {
			_, err := c.Incr(contextWithTimeout(t, 300*time.Millisecond), "k", 1)
			if !errors.Is(err, ErrUnknownOutcome) {
				noEffectCount++
				if !errors.Is(err, ErrOtherCluster) || !errors.Is(err, ErrUnavailable) {
					t.Errorf("a write ends with: %v", err)
				}
			}
			if noEffectCount == 3 {
				break
			}
		}
		if noEffectCount < 3 {
			t.Errorf("only %d writes are known to have had no effect", noEffectCount)
		}
		if _, err := f.client(Options{}).Put(contextWithTimeout(t, 10*time.Second), "k", nil); err != nil {
			t.Errorf("a new client: %v", err)
		}
	})
}

func TestTxn(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		c := newFakeCluster(t, 1).client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		commit := func() (TxnResult, error) {
			return c.Txn().If(Absent("a{7}")).
				Then(PutOp("a{7}", []byte("x")), IncrOp("n{7}", 1)).
				Else(GetOp("a{7}"), GetOp("b{7}")).Commit(ctx)
		}
		r, err := commit()
		if err != nil || !r.Succeeded || len(r.Results) != 2 || r.Results[1].Number != 1 {
			t.Fatalf("first: %+v, %v", r, err)
		}
		r, err = commit()
		if err != nil || r.Succeeded || string(r.Results[0].Item.Value) != "x" || !errors.Is(r.Results[1].Err, ErrNotFound) {
			t.Fatalf("second: %+v, %v", r, err)
		}
		if r.Shards != 1 {
			t.Errorf("got %d shards, want 1", r.Shards)
		}
	})
}

// The keys of a transaction may be in any shards, here in both groups. The results keep the order of the
// operations.
func TestTxnOnSeveralShards(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		c := f.client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		low, high := keyOf(2, "a"), keyOf(5, "b")
		commit := func() (TxnResult, error) {
			return c.Txn().If(Absent(low), Absent(high)).
				Then(PutOp(high, []byte("x")), IncrOp(low, 3)).
				Else(GetOp(high), GetOp(low), GetOp(keyOf(3, "c"))).Commit(ctx)
		}
		r, err := commit()
		if err != nil || !r.Succeeded || len(r.Results) != 2 || r.Results[0].Item.Version == 0 || r.Results[1].Number != 3 || r.Shards != 3 {
			t.Fatalf("first: %+v, %v", r, err)
		}
		r, err = commit()
		if err != nil || r.Succeeded || string(r.Results[0].Item.Value) != "x" || string(r.Results[1].Item.Value) != "3" || !errors.Is(r.Results[2].Err, ErrNotFound) {
			t.Fatalf("second: %+v, %v", r, err)
		}
		decisionsBefore := len(f.decisions)
		r, err = c.Txn().Then(GetOp(high), GetOp(low)).Commit(ctx)
		if err != nil || string(r.Results[0].Item.Value) != "x" || string(r.Results[1].Item.Value) != "3" || r.Shards != 2 {
			t.Fatalf("a read: %+v, %v", r, err)
		}
		if len(f.decisions) != decisionsBefore {
			t.Error("a read-only transaction wrote a log entry")
		}
	})
}

// With SkipVersions, the client does not wait for the last step of a transaction.
func TestTxnSkipsVersions(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		c := f.client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		puts := []Op{PutOp(keyOf(0, "a"), []byte("1")), PutOp(keyOf(1, "b"), []byte("2"))}
		commits := []func() error{
			func() error { _, err := c.Txn().Then(puts...).Commit(ctx); return err },
			func() error { _, err := c.Txn().Then(puts...).SkipVersions().Commit(ctx); return err },
			func() error {
				done := make(chan error, 1)
				nodeapi.NewLane(c).Submit(&flotillav1.Request{Ops: wireOps(puts)}, func(_ *flotillav1.Response, err error) { done <- err })
				return <-done
			},
		}
		for _, commit := range commits {
			if err := commit(); err != nil {
				t.Fatal(err)
			}
		}
		if len(f.decisions) != 3 || !f.decisions[0].GetResults() || f.decisions[1].GetResults() || f.decisions[2].GetResults() {
			t.Errorf("got the decisions %v, want 3, of which only the first asks for results", f.decisions)
		}
	})
}

// A cross-shard transaction that got no response may have taken effect. Outcome looks it up by the sequence number of
// the request that carried its DECIDE step.
func TestTxnOnSeveralShardsWithUnknownOutcome(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		for _, want := range []Outcome{Applied, NotApplied} {
			f := newFakeCluster(t, 2)
			c := f.client(Options{})
			ctx, giveUp := context.WithCancel(contextWithTimeout(t, 10*time.Second))
			f.withLock(func() {
				f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
					if q.GetTxn().GetStep() != flotillav1.Txn_DECIDE {
						return nil, false
					}
					if want == Applied {
						f.apply(f.shards[q.GetShard()], q)
					}
					giveUp()
					return nil, true /* drop */
				}
			})
			_, err := c.Txn().Then(PutOp(keyOf(0, "a"), nil), PutOp(keyOf(1, "b"), nil)).Commit(ctx)
			var unknown *UnknownOutcomeError
			if !errors.As(err, &unknown) {
				t.Fatalf("without an answer: %v", err)
			}
			f.withLock(func() { f.intercept = nil })
			if got, err := c.Outcome(contextWithTimeout(t, 10*time.Second), unknown.Write); got != want || err != nil {
				t.Errorf("Outcome returned %v, %v; want %v", got, err, want)
			}
		}
	})
}

// A request on several shards fails with ErrCrossShard if it contains a clear.
func TestErrCrossShard(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.client(Options{})
		// The channel is buffered, because the callback may run before Submit returns.
		errs := make(chan error, 1)
		c.Submit(&flotillav1.Request{Ops: []*flotillav1.Op{{Op: &flotillav1.Op_Clear{Clear: &flotillav1.Clear{}}}, getOp([]byte(keyOf(0, "a"))), getOp([]byte(keyOf(1, "a")))}},
			func(_ *flotillav1.Response, err error) { errs <- err })
		if err := <-errs; !errors.Is(err, ErrCrossShard) {
			t.Errorf("a clear: %v", err)
		}
	})
}

func TestBadInputIsRefusedBeforeItIsSent(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.client(Options{})
		ctx := contextWithTimeout(t, 10*time.Second)
		for name, do := range map[string]func() error{
			"empty key":   func() error { _, err := c.Get(ctx, ""); return err },
			"long key":    func() error { _, err := c.Get(ctx, strings.Repeat("k", KeyBytesMax+1)); return err },
			"large value": func() error { _, err := c.Put(ctx, "k", make([]byte, StringBytesMax+1)); return err },
			"large request": func() error {
				v := make([]byte, RequestBytesMax/2)
				_, err := c.Txn().Then(PutOp("{k}1", v), PutOp("{k}2", v)).Commit(ctx)
				return err
			},
			"two conditions": func() error {
				_, err := c.CompareAndSwap(ctx, "k", []byte("v"), nil, IfVersion(3))
				return err
			},
			"KeepTTL with a TTL": func() error {
				_, err := c.Put(ctx, "k", nil, KeepTTL(), TTL(time.Hour))
				return err
			},
			"KeepTTL with a negative TTL": func() error {
				_, err := c.Put(ctx, "k", nil, KeepTTL(), TTL(-time.Hour))
				return err
			},
			"two kinds of expiry": func() error {
				_, err := c.Put(ctx, "k", nil, TTL(-time.Hour), ExpireAt(time.Unix(1, 0)))
				return err
			},
			"a shard below 0": func() error {
				_, err := c.Count(ctx, InShard(-5))
				return err
			},
			"nothing": func() error { _, err := c.Txn().Commit(ctx); return err },
			"no ttl":  func() error { return c.Expire(ctx, "k", 0) },
		} {
			if err := do(); !errors.Is(err, ErrInvalid) {
				t.Errorf("%s: %v", name, err)
			}
		}
		if f.requestCount != 0 {
			t.Errorf("%d requests reached the server, want none", f.requestCount)
		}
		if _, err := c.Put(ctx, strings.Repeat("k", KeyBytesMax), make([]byte, ValueBytesMax)); err != nil {
			t.Errorf("at the limits: %v", err)
		}
	})
}

// load increments one counter per worker. It counts the increments that were acknowledged, and those with an
// unknown outcome.
type load struct {
	stop          chan struct{}
	workers       sync.WaitGroup
	ackedCounts   []atomic.Int64
	unknownCounts []atomic.Int64
	failed        atomic.Int64
	err           atomic.Value
}

func startLoad(c *Client, workers int) *load {
	l := &load{stop: make(chan struct{}), ackedCounts: make([]atomic.Int64, workers), unknownCounts: make([]atomic.Int64, workers)}
	for i := range workers {
		l.workers.Go(func() {
			for {
				select {
				case <-l.stop:
					return
				default:
				}
				_, err := c.Incr(context.Background(), fmt.Sprintf("counter-%d", i), 1)
				switch {
				case err == nil:
					l.ackedCounts[i].Add(1)
				case errors.Is(err, ErrUnknownOutcome):
					l.unknownCounts[i].Add(1)
				default:
					l.failed.Add(1)
					l.err.Store(err)
				}
			}
		})
	}
	return l
}

func (l *load) total() (n int64) {
	for i := range l.ackedCounts {
		n += l.ackedCounts[i].Load()
	}
	return n
}

// awaitProgress waits until more increments have been acknowledged.
func (l *load) awaitProgress(t *testing.T) {
	t.Helper()
	totalBefore := l.total()
	wait.For(t, "progress under load", func() bool { return l.total() > totalBefore+int64(2*len(l.ackedCounts)) })
}

// stopAndCheck stops the load, and checks that no increment failed, was lost or took effect twice.
func (l *load) stopAndCheck(t *testing.T, c *Client) {
	t.Helper()
	close(l.stop)
	l.workers.Wait()
	if n := l.failed.Load(); n > 0 {
		t.Errorf("%d increments failed, the last: %v", n, l.err.Load())
	}
	for i := range l.ackedCounts {
		item, err := c.Get(contextWithTimeout(t, 5*time.Second), fmt.Sprintf("counter-%d", i))
		if err != nil {
			t.Fatal(err)
		}
		acked, unknown := l.ackedCounts[i].Load(), l.unknownCounts[i].Load()
		var value int64
		fmt.Sscan(string(item.Value), &value)
		if value < acked || value > acked+unknown {
			t.Errorf("counter %d is %d after %d acknowledged and %d unknown increments", i, value, acked, unknown)
		}
	}
}

func TestLeadersMoveUnderLoad(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		c := f.client(Options{})
		l := startLoad(c, 20)
		for i := range 12 {
			l.awaitProgress(t)
			f.withLock(func() { f.leaders[uint64(2+i%2)] = uint64(1 + i%3) })
		}
		// Group 2 has no leader for 100 ms, as during an election.
		f.withLock(func() { f.leaders[2] = 0 })
		time.AfterFunc(100*time.Millisecond, func() { f.withLock(func() { f.leaders[2] = 3 }) })
		l.awaitProgress(t)
		l.stopAndCheck(t, c)
	})
}

func TestShardsMoveUnderLoad(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		c := f.client(Options{})
		l := startLoad(c, 20)
		for i := range 30 {
			l.awaitProgress(t)
			f.withLock(func() {
				s := f.shards[i%fakeShards]
				// Move the shard to the other group. The IDs of the two groups are 2 and 3.
				s.group, s.generation = 5-s.group, s.generation+1
				if i%3 == 0 {
					f.publish()
				}
			})
		}
		l.stopAndCheck(t, c)
	})
}

func TestANodeDiesUnderLoad(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		c := f.client(Options{})
		l := startLoad(c, 20)
		l.awaitProgress(t)
		// Stop the node while it has requests in flight.
		f.nodes[0].server.Stop()
		f.withLock(func() { f.leaders[2], f.leaders[3] = 0, 0 })
		time.AfterFunc(100*time.Millisecond, func() { f.withLock(func() { f.leaders[2], f.leaders[3] = 3, 2 }) })
		l.awaitProgress(t)
		l.awaitProgress(t)
		l.stopAndCheck(t, c)
	})
}

func TestLostAnswersAndBusyStormsUnderLoad(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		n := 0
		f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
			n++
			switch {
			case q.GetSession() == nil:
				return nil, false
			case n%3 == 0:
				return &flotillav1.Response{Code: flotillav1.Code_BUSY}, false
			case n%7 == 0:
				// Apply the write, but respond that its outcome is unknown.
				if s := f.shards[q.GetShard()]; s.group == q.GetGroup() {
					f.apply(s, q)
				}
				return &flotillav1.Response{Code: flotillav1.Code_UNKNOWN}, false
			}
			return nil, false
		}
		c := f.client(Options{})
		l := startLoad(c, 10)
		for range 5 {
			l.awaitProgress(t)
		}
		l.stopAndCheck(t, c)
	})
}

func TestBusyUntilTheDeadline(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.intercept = func(uint64, *flotillav1.Request) (*flotillav1.Response, bool) {
			return &flotillav1.Response{Code: flotillav1.Code_BUSY, Message: "queue full"}, false
		}
		c := f.client(Options{})
		if _, err := c.WaitMap(contextWithTimeout(t, 10*time.Second)); err != nil {
			t.Fatal(err)
		}
		for range 20 {
			_, err := c.Put(contextWithTimeout(t, 100*time.Millisecond), "k", nil)
			if errors.Is(err, ErrUnknownOutcome) {
				// The deadline expired during an attempt, which is allowed. Try again.
				continue
			}
			if !errors.Is(err, ErrBusy) || !errors.Is(err, context.DeadlineExceeded) {
				t.Fatalf("Put at a busy node: got %v, want ErrBusy and DeadlineExceeded", err)
			}
			return
		}
		t.Fatal("all 20 writes had an unknown outcome, want one that fails with ErrBusy")
	})
}

func TestAWriteThatWasSentAndNotAnswered(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		for _, applied := range []bool{true, false} {
			f := newFakeCluster(t, 1)
			f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
				if q.GetSession() == nil {
					return nil, false
				}
				if applied {
					f.apply(f.shards[q.GetShard()], q)
				}
				return nil, true /* drop */
			}
			c := f.client(Options{})
			_, err := c.Put(contextWithTimeout(t, 100*time.Millisecond), "k", []byte("v"))
			var unknown *UnknownOutcomeError
			if !errors.Is(err, ErrUnknownOutcome) || !errors.Is(err, context.DeadlineExceeded) || !errors.As(err, &unknown) {
				t.Fatalf("Put without a response: got %v, want ErrUnknownOutcome and DeadlineExceeded", err)
			}
			got, err := c.Outcome(contextWithTimeout(t, 5*time.Second), unknown.Write)
			want := NotApplied
			if applied {
				want = Applied
			}
			if err != nil || got != want {
				t.Fatalf("outcome is %v (%v), want %v", got, err, want)
			}
		}
	})
}

// The shard has processed the write, but its condition failed, so it changed nothing.
func TestOutcomeOfARefusedWrite(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.client(Options{})
		if _, err := c.Put(t.Context(), "k", []byte("v")); err != nil {
			t.Fatal(err)
		}
		f.withLock(func() {
			f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
				if q.GetSession() == nil {
					return nil, false
				}
				f.apply(f.shards[q.GetShard()], q)
				return nil, true /* drop */
			}
		})
		for name, write := range map[string]func(context.Context) error{
			"put": func(ctx context.Context) error {
				_, err := c.Put(ctx, "k", nil, IfAbsent())
				return err
			},
			"txn": func(ctx context.Context) error {
				_, err := c.Txn().If(Absent("k")).Then(PutOp("k", nil)).Commit(ctx)
				return err
			},
		} {
			var unknown *UnknownOutcomeError
			if err := write(contextWithTimeout(t, 100*time.Millisecond)); !errors.As(err, &unknown) {
				t.Fatalf("%s: got %v, want an unknown outcome", name, err)
			}
			if got, err := c.Outcome(contextWithTimeout(t, 5*time.Second), unknown.Write); got != Refused || err != nil {
				t.Errorf("%s: outcome is %v (%v), want refused", name, got, err)
			}
		}
	})
}

func TestAnUnansweredReadDoesNotReportAnUnknownOutcome(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.intercept = func(uint64, *flotillav1.Request) (*flotillav1.Response, bool) { return nil, true /* drop */ }
		c := f.client(Options{})
		_, err := c.Get(contextWithTimeout(t, 50*time.Millisecond), "k")
		if errors.Is(err, ErrUnknownOutcome) || !errors.Is(err, context.DeadlineExceeded) {
			t.Fatalf("Get without a response: got %v, want DeadlineExceeded without ErrUnknownOutcome", err)
		}
	})
}

func TestACallerWhoCancels(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		arrived := make(chan struct{}, 16)
		f.intercept = func(uint64, *flotillav1.Request) (*flotillav1.Response, bool) {
			arrived <- struct{}{}
			return nil, true /* drop */
		}
		c := f.client(Options{})
		ctx, cancel := context.WithCancel(context.Background())
		go func() {
			<-arrived
			cancel()
		}()
		_, err := c.Put(ctx, "k", nil)
		if !errors.Is(err, context.Canceled) || !errors.Is(err, ErrUnknownOutcome) {
			t.Fatalf("a cancelled Put: got %v, want Canceled and ErrUnknownOutcome", err)
		}
		if _, err := c.Put(ctx, "k", nil); !errors.Is(err, context.Canceled) || errors.Is(err, ErrUnknownOutcome) {
			t.Fatalf("with a context that had ended: %v", err)
		}
	})
}

func TestNoNodeIsReachable(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.client(Options{})
		if _, err := c.Put(contextWithTimeout(t, 5*time.Second), "k", nil); err != nil {
			t.Fatal(err)
		}
		f.nodes[0].server.Stop()
		wait.For(t, "the client notices", func() bool {
			_, err := c.Put(contextWithTimeout(t, 100*time.Millisecond), "k", nil)
			return errors.Is(err, ErrUnavailable) && !errors.Is(err, ErrUnknownOutcome)
		})
		newClient, err := New(Options{Servers: []string{f.nodes[0].addr}, Dialer: f.dialer()})
		if err != nil {
			t.Fatal(err)
		}
		defer newClient.Close()
		_, err = newClient.Put(contextWithTimeout(t, 200*time.Millisecond), "k", nil)
		if !errors.Is(err, ErrUnavailable) || errors.Is(err, ErrUnknownOutcome) || !strings.Contains(err.Error(), f.nodes[0].addr) || strings.Contains(err.Error(), "rpc error") {
			t.Fatalf("without a map: %v", err)
		}
	})
}

func TestEveryErrorOfSubmitHasACode(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.client(Options{})
		errorCode := func(q *flotillav1.Request) flotillav1.Code {
			t.Helper()
			q.TimeoutMs = 50
			errs := make(chan error, 1)
			c.Submit(q, func(_ *flotillav1.Response, err error) { errs <- err })
			var codedErr interface{ Code() flotillav1.Code }
			if err := <-errs; !errors.As(err, &codedErr) {
				t.Fatalf("the error has no method Code: %v", err)
			}
			return codedErr.Code()
		}
		for _, code := range []flotillav1.Code{flotillav1.Code_BUSY, flotillav1.Code_NO_QUORUM, flotillav1.Code_UNAVAILABLE, flotillav1.Code_MOVED, flotillav1.Code_INVALID, flotillav1.Code_NOT_LEADER} {
			f.withLock(func() {
				f.intercept = func(uint64, *flotillav1.Request) (*flotillav1.Response, bool) {
					return &flotillav1.Response{Code: code}, false
				}
			})
			if got := errorCode(readRequest(nil, getOp([]byte("k")))); got != code {
				t.Errorf("the node responded with %v, but the error has the code %v", code, got)
			}
		}
		f.withLock(func() {
			f.intercept = func(uint64, *flotillav1.Request) (*flotillav1.Response, bool) { return nil, true /* drop */ }
		})
		if got := errorCode(writeRequest(incrOp("k", 1))); got != flotillav1.Code_UNKNOWN {
			t.Errorf("a write without a response has the code %v, want UNKNOWN", got)
		}
		if got := errorCode(readRequest(nil, getOp([]byte("k")))); got != flotillav1.Code_UNAVAILABLE {
			t.Errorf("a read without a response has the code %v, want UNAVAILABLE", got)
		}
		if got := errorCode(&flotillav1.Request{}); got != flotillav1.Code_INVALID {
			t.Errorf("an empty request has the code %v, want INVALID", got)
		}
		c.Close()
		if got := errorCode(readRequest(nil, getOp([]byte("k")))); got != flotillav1.Code_UNAVAILABLE {
			t.Errorf("a request to a closed client has the code %v, want UNAVAILABLE", got)
		}
	})
}

func TestErrNoQuorumHasTheNodesMessage(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.intercept = func(uint64, *flotillav1.Request) (*flotillav1.Response, bool) {
			return &flotillav1.Response{Code: flotillav1.Code_NO_QUORUM, Message: "group 2 has 1 of 3"}, false
		}
		c := f.client(Options{})
		_, err := c.Get(contextWithTimeout(t, 100*time.Millisecond), "k")
		if !errors.Is(err, ErrNoQuorum) || !strings.Contains(err.Error(), "group 2 has 1 of 3") {
			t.Fatalf("got %v, want ErrNoQuorum with the node's message", err)
		}
	})
}

func TestAClusterThatIsNotYetInitialised(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		f.noMap = true
		c := f.client(Options{})
		wait.For(t, "the error says why", func() bool {
			_, err := c.Get(contextWithTimeout(t, 50*time.Millisecond), "k")
			return errors.Is(err, ErrUnavailable) && strings.Contains(err.Error(), "not initialised")
		})
		f.withLock(func() { f.noMap = false })
		if _, err := c.Put(contextWithTimeout(t, 5*time.Second), "k", nil); err != nil {
			t.Fatalf("after init: %v", err)
		}
	})
}

func TestManyCallersShareMessages(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 1)
		c := f.client(Options{})
		if _, err := c.Put(contextWithTimeout(t, 5*time.Second), "warm", nil); err != nil {
			t.Fatal(err)
		}
		const calls = 4000
		var done sync.WaitGroup
		done.Add(calls)
		var failed atomic.Int64
		// Block the server, so that the stream fills up.
		f.mu.Lock()
		for i := range calls {
			q := writeRequest(incrOp(fmt.Sprintf("k%d", i), 1))
			c.Submit(q, func(_ *flotillav1.Response, err error) {
				if err != nil {
					failed.Add(1)
				}
				done.Done()
			})
		}
		goroutines := runtime.NumGoroutine()
		f.mu.Unlock()
		done.Wait()
		f.mu.Lock()
		defer f.mu.Unlock()
		if failed.Load() > 0 {
			t.Fatalf("%d calls failed", failed.Load())
		}
		if f.messageCount > calls/4 {
			t.Errorf("%d calls took %d messages", calls, f.messageCount)
		}
		if goroutines > 100 {
			t.Errorf("%d goroutines for %d calls", goroutines, calls)
		}
	})
}

// The requests of a lane take effect once each and in order, despite refusals and changes of the leader. A lane
// promises no order of the callbacks.
func TestALaneKeepsItsOrder(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 3)
		n := 0
		f.intercept = func(_ uint64, q *flotillav1.Request) (*flotillav1.Response, bool) {
			n++
			if n%3 == 0 {
				return &flotillav1.Response{Code: flotillav1.Code_BUSY}, false
			}
			if n%10 == 0 {
				f.leaders[q.GetGroup()] = uint64(1 + n%3)
			}
			return nil, false
		}
		c := f.client(Options{})
		lane := nodeapi.NewLane(c)
		var done sync.WaitGroup
		var callbacks [300]atomic.Int32
		want := ""
		for i := range len(callbacks) {
			done.Add(1)
			want += fmt.Sprintf("%d,", i)
			lane.Submit(writeRequest(appendOp("log", fmt.Appendf(nil, "%d,", i))), func(_ *flotillav1.Response, err error) {
				defer done.Done()
				callbacks[i].Add(1)
				if err != nil {
					t.Error(err)
				}
			})
		}
		done.Wait()
		item, err := c.Get(contextWithTimeout(t, 5*time.Second), "log")
		if err != nil || string(item.Value) != want {
			t.Fatalf("got the error %v and the value %q, want the appended numbers in order", err, item.Value)
		}
		for i := range callbacks {
			if count := callbacks[i].Load(); count != 1 {
				t.Errorf("request %d got %d callbacks, want 1", i, count)
			}
		}
	})
}

func TestClosingEndsEverything(t *testing.T) {
	loopback.Virtual(t, func(t *testing.T) {
		f := newFakeCluster(t, 2)
		goroutinesBefore := runtime.NumGoroutine()
		c, err := New(Options{Servers: f.addrs(), Dialer: f.dialer()})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := c.Put(contextWithTimeout(t, 5*time.Second), "k", nil); err != nil {
			t.Fatal(err)
		}
		f.withLock(func() {
			f.intercept = func(uint64, *flotillav1.Request) (*flotillav1.Response, bool) { return nil, true /* drop */ }
		})
		errs := make(chan error, 2)
		go func() { _, err := c.Put(context.Background(), "k", nil); errs <- err }()
		go func() { _, err := c.Get(context.Background(), "k"); errs <- err }()
		wait.For(t, "both are under way", func() bool {
			f.mu.Lock()
			defer f.mu.Unlock()
			return f.requestCount >= 3
		})
		if err := c.Close(); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			if err := <-errs; !errors.Is(err, ErrClosed) {
				t.Errorf("a call in progress ended with %v, want ErrClosed", err)
			}
		}
		if _, err := c.Get(context.Background(), "k"); !errors.Is(err, ErrClosed) {
			t.Errorf("after Close: %v", err)
		}
		if err := c.Close(); err != nil {
			t.Errorf("a second Close: %v", err)
		}
		for _, n := range f.nodes {
			n.server.Stop()
		}
		wait.For(t, "no goroutine is left", func() bool { return runtime.NumGoroutine() <= goroutinesBefore })
	})
}

func TestOptionsAreChecked(t *testing.T) {
	for name, o := range map[string]Options{
		"no servers":     {},
		"empty address":  {Servers: []string{""}},
		"no port":        {Servers: []string{"127.0.0.1"}},
		"a URL":          {Servers: []string{"http://127.0.0.1:7000"}},
		"a large port":   {Servers: []string{"127.0.0.1:99999"}},
		"a space":        {Servers: []string{" 127.0.0.1:7000"}},
		"negative limit": {Servers: []string{"x:1"}, CallsMax: -1},
	} {
		if c, err := New(o); err == nil {
			c.Close()
			t.Errorf("%s: no error", name)
		}
	}
}
