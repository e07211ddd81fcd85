package virtual

import (
	"context"
	"fmt"
	"sync"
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
