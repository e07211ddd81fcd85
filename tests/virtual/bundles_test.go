package virtual

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// callInRounds has 64 callers make some calls each.
func callInRounds(t *testing.T, rounds int, call func(caller int) error) (callCount int) {
	const callerCount = 64
	var callers sync.WaitGroup
	for i := range callerCount {
		callers.Go(func() {
			for range rounds {
				if err := call(i); err != nil {
					t.Errorf("caller %d: %v", i, err)
					return
				}
			}
		})
	}
	callers.Wait()
	return callerCount * rounds
}

func TestReadsOfManyCallersShareRequests(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newRivalry(t, nodes)
		c.SetDelay(time.Millisecond)
		kv, ctx := c.Client(), context.Background()
		keysOf := func(caller int) (keys []string) {
			for i := range 9 {
				keys = append(keys, c.keys.Replace(fmt.Sprintf("$%c/%d/%d", 'a'+i%3, caller, i)))
			}
			return keys
		}
		callInRounds(t, 1, func(caller int) error {
			txn := kv.Txn()
			for _, key := range keysOf(caller) {
				txn.Then(client.PutOp(key, []byte(key)))
			}
			_, err := txn.Commit(ctx)
			return err
		})
		requestsBefore := kv.Stats().Requests
		readCount := callInRounds(t, 10, func(caller int) error {
			txn := kv.Txn()
			for _, key := range keysOf(caller) {
				txn.Then(client.GetOp(key))
			}
			r, err := txn.Commit(ctx)
			for _, result := range r.Results {
				if string(result.Item.Value) != result.Item.Key {
					return fmt.Errorf("%s has the value %q", result.Item.Key, result.Item.Value)
				}
			}
			return err
		})
		// Alone, each read takes six requests.
		if n := int(kv.Stats().Requests - requestsBefore); n > readCount {
			t.Errorf("%d reads took %d requests, want at most one for each", readCount, n)
		}
	})
}

// total returns the sum of a metric over all nodes.
func (c *rivalry) total(series string) (n int) {
	for i := range c.Nodes {
		n += int(c.Metric(i, series))
	}
	return n
}

// defaultClient returns a client with the default timeout of ten seconds.
func (c *rivalry) defaultClient() *client.Client {
	return clientWith(c.t, c.Cluster, client.Options{})
}

// TestTransactionsOnTwoHotKeysShareCommits has 60 ms between zones. One by one, only four would commit in a second, and
// many would time out.
func TestTransactionsOnTwoHotKeysShareCommits(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newRivalry(t, nodes)
		kv, ctx := c.defaultClient(), context.Background()
		a, b, text := c.keys.Replace("$a"), c.keys.Replace("$b"), c.keys.Replace("$a/text")
		if _, err := kv.Put(ctx, text, []byte("no number")); err != nil {
			t.Fatal(err)
		}
		commitsBefore, commandsBefore := c.commits(), c.total("flotilla_commands_proposed_total")
		var mu sync.Mutex
		versionOf := make(map[int64]uint64)
		txnCount := callInRounds(t, 8, func(caller int) error {
			txn := kv.Txn().Then(client.IncrOp(a, 1), client.IncrOp(b, -1))
			var wantErr error
			if caller%8 == 0 {
				txn.Independently().Then(client.IncrOp(text, 1))
				wantErr = client.ErrNotAnInteger
			}
			r, err := txn.Commit(ctx)
			if err != nil {
				return err
			}
			if !errors.Is(r.Err(), wantErr) || r.Results[0].Number != -r.Results[1].Number {
				return fmt.Errorf("got %+v, want opposite numbers and the error %v", r.Results, wantErr)
			}
			mu.Lock()
			defer mu.Unlock()
			versionOf[r.Results[0].Number] = r.Results[0].Item.Version
			return nil
		})
		for n := range int64(txnCount) {
			if versionOf[n+1] <= versionOf[n] {
				t.Fatalf("the values %d and %d have the versions %d and %d", n, n+1, versionOf[n], versionOf[n+1])
			}
		}
		if n := c.commits() - commitsBefore; n != txnCount {
			t.Errorf("the metric has counted %d of %d transactions", n, txnCount)
		}
		if n := c.total("flotilla_transaction_bundles_total"); n == 0 || n > txnCount/16 {
			t.Errorf("%d transactions took %d bundles", txnCount, n)
		}
		// Alone, each takes at least three.
		if n := c.total("flotilla_commands_proposed_total") - commandsBefore; n > txnCount/3 {
			t.Errorf("%d transactions took %d log commands", txnCount, n)
		}
	})
}

// TestEightClientsShareTwoHotKeysWithoutTimeouts starts all calls at once. So the first calls of each client are sent before
// it knows that the keys are hot.
func TestEightClientsShareTwoHotKeysWithoutTimeouts(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newRivalry(t, nodes)
		var clients [8]*client.Client
		for i := range clients {
			clients[i] = c.defaultClient()
		}
		a, b := c.keys.Replace("$a"), c.keys.Replace("$b")
		callInRounds(t, 3, func(caller int) error {
			_, err := clients[caller%8].Txn().Then(client.IncrOp(a, 1), client.IncrOp(b, 1)).Commit(t.Context())
			return err
		})
	})
}

// TestMembersOfBundlesHaveTheirOwnRights has a user whose rate is also too low for a whole bundle at once.
func TestMembersOfBundlesHaveTheirOwnRights(t *testing.T) {
	withBatchUser(t, 1, func(t *testing.T, m *batchCluster) {
		tags := keyOfEachGroup(m.Cluster)
		m.set("batch resetkeys ~*open max-rate=100")
		kv := m.goClient("batch", time.Minute)
		a, b := tags[0]+"open", tags[1]+"open"
		for _, opOf := range []func(string) client.Op{func(key string) client.Op { return client.IncrOp(key, 1) }, client.GetOp} {
			callInRounds(t, 1, func(caller int) error {
				txn := kv.Txn().Then(opOf(a), opOf(b), opOf(a), opOf(b))
				var want error
				if caller%8 == 0 {
					txn.Then(opOf(tags[caller/8%2] + "closed"))
					want = client.ErrDenied
				}
				if _, err := txn.Commit(t.Context()); !errors.Is(err, want) {
					return fmt.Errorf("got the error %v, want %v", err, want)
				}
				return nil
			})
		}
		for _, key := range []string{a, b} {
			if item, err := kv.Get(t.Context(), key); string(item.Value) != "112" {
				t.Errorf("%s is %q (%v), want 2 for each of the 56 permitted calls", key, item.Value, err)
			}
		}
	})
}

// TestHotKeysSurviveCancelledCalls cancels a call now and then. Its bundle must not fall apart into single transactions,
// which would time out.
func TestHotKeysSurviveCancelledCalls(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newRivalry(t, nodes)
		kv, ctx := c.Client(), context.Background()
		a, b := c.keys.Replace("$a"), c.keys.Replace("$b")
		var calls, applied atomic.Int64
		callInRounds(t, 8, func(int) error {
			callCtx, cancel := context.WithCancel(ctx)
			defer cancel()
			if n := calls.Add(1); n%50 == 0 {
				time.AfterFunc(time.Duration(n)*time.Millisecond+100*time.Millisecond, cancel)
			}
			_, err := kv.Txn().Then(client.IncrOp(a, 1), client.IncrOp(b, 1)).Commit(callCtx)
			if unknown, ok := errors.AsType[*client.UnknownOutcomeError](err); ok && callCtx.Err() != nil {
				outcome, err := kv.Outcome(ctx, unknown.Write)
				if outcome == client.Applied {
					applied.Add(1)
				}
				return err
			}
			if err == nil {
				applied.Add(1)
			} else if callCtx.Err() == nil {
				return err
			}
			return nil
		})
		for _, key := range []string{a, b} {
			if item, err := kv.Get(ctx, key); string(item.Value) != fmt.Sprint(applied.Load()) {
				t.Errorf("%s is %q (%v), want %d", key, item.Value, err, applied.Load())
			}
		}
	})
}
