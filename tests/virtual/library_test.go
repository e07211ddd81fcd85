package virtual

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/lossy"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// lossyClient returns a client on its own host that loses one response in ten.
func (s *scenario) lossyClient(ip string) *client.Client {
	return clientAt(s.t, s.Cluster, ip, client.Options{}, lossy.DialOption(func() bool { return rand.N(10) == 0 }))
}

// TestLocksUpdatesAndMirrors runs three workloads through each fault.
func TestLocksUpdatesAndMirrors(t *testing.T) {
	forEachFault(t, "{app}", func(s *scenario) {
		s.scheduleFault(500 * time.Millisecond)
		checks := []func(){s.startLockContest(), s.startTransfers(), s.startMirroredWrites()}
		s.runFault()
		s.finish()
		for _, check := range checks {
			check()
		}
	})
}

// startLockContest has three clients take turns holding a lock. The second holder is cut off for longer than the TTL,
// then writes as if it still held the lock, and never unlocks.
func (s *scenario) startLockContest() (check func()) {
	var mu sync.Mutex
	var holders []*client.Lock
	for i := range 3 {
		ip := fmt.Sprint("10.2.0.", i+1)
		c := s.lossyClient(ip)
		s.clients.Go(func() {
			for turn := 0; turn < 2; turn++ {
				lock, err := c.Lock(s.t.Context(), s.key, client.LockTTL(2*time.Second))
				if err != nil {
					s.t.Errorf("Lock: %v", err)
					return
				}
				mu.Lock()
				for _, earlier := range holders {
					if earlier.Context().Err() == nil || earlier.Token() >= lock.Token() {
						s.t.Errorf("a lock with token %d was acquired after one with token %d, whose error is %v; want a higher token and an ended lock", lock.Token(), earlier.Token(), earlier.Err())
					}
				}
				holders = append(holders, lock)
				isSecond := len(holders) == 2
				mu.Unlock()
				if isSecond {
					for _, n := range s.Nodes {
						s.Net.Cut(ip, n.Host)
					}
					time.Sleep(faultDuration)
					for _, n := range s.Nodes {
						s.Net.Heal(ip, n.Host)
					}
					mu.Lock()
					wasReplaced := len(holders) > 2 // false if the end of the fault healed this cut early
					mu.Unlock()
					r, err := c.Txn().If(lock.Held()).Then(client.CommandOp("SET", s.key, "late")).Commit(s.t.Context())
					if wasReplaced && err == nil && r.Succeeded {
						s.t.Error("a holder has written after its pause, although another has had the lock")
					}
					c.Close()
					return
				}
				time.Sleep(7 * callInterval)
				lock.Unlock(s.t.Context()) // the lock may have expired during the fault
			}
		})
	}
	return func() {
		if len(holders) < 5 {
			s.t.Errorf("the lock was acquired %d times, want at least 5", len(holders))
		}
	}
}

// startTransfers has two callers move units between accounts in different groups. The balances must reflect each
// successful transfer exactly once.
func (s *scenario) startTransfers() (check func()) {
	keys, c := keyOfEachGroup(s.Cluster), s.lossyClient("10.2.1.1")
	var transferCount atomic.Int64
	move := func(amount int) (balance int, err error) {
		err = c.Update(s.t.Context(), func(tx *client.Tx) error {
			var balances [2]int
			for i := range balances {
				item, err := tx.Get(keys[i])
				if err != nil && !errors.Is(err, client.ErrNotFound) {
					return err
				}
				balances[i], _ = strconv.Atoi(string(item.Value))
			}
			balance = balances[1] + amount
			if balances[0]+balances[1] != 0 {
				s.t.Errorf("a transaction has read the balances %v, want a sum of 0", balances)
			}
			tx.Put(keys[0], []byte(strconv.Itoa(balances[0]-amount)))
			tx.Put(keys[1], []byte(strconv.Itoa(balance)))
			return nil
		})
		return balance, err
	}
	for range 2 {
		s.every(4*callInterval, func() {
			if _, err := move(1); err != nil {
				s.t.Errorf("Update: %v", err)
			}
			transferCount.Add(1)
		})
	}
	return func() {
		if got, err := move(0); err != nil || int64(got) != transferCount.Load() {
			s.t.Errorf("the account has %d (error %v), want %d", got, err, transferCount.Load())
		}
	}
}

// startMirroredWrites changes keys in several shards. Once the writes have stopped, both an existing mirror and a newly
// loaded one must equal a scan.
func (s *scenario) startMirroredWrites() (check func()) {
	c, ctx := s.Client(), s.t.Context()
	load := func() *client.Mirror {
		m, err := c.Mirror(ctx, "m/")
		if err != nil {
			s.t.Fatal(err)
		}
		return m
	}
	existingMirror := load()
	s.every(callInterval, func() {
		key := fmt.Sprint("m/", rand.N(3), []string{s.key, "a", "b"}[rand.N(3)])
		switch rand.N(10) { // errors do not matter
		case 0:
			c.Clear(ctx, client.Prefix(key[:3]))
		case 1:
			c.Delete(ctx, key)
		case 2:
			c.Put(ctx, key, nil, client.TTL(callInterval))
		default:
			c.Put(ctx, key, []byte(time.Now().String()))
		}
	})
	return func() {
		time.Sleep(2 * callInterval) // let the keys with a TTL expire
		var want []client.Item
		for item, err := range c.Scan(ctx, client.Prefix("m/")) {
			if err != nil {
				s.t.Fatal(err)
			}
			want = append(want, item)
		}
		checkEqualsScan := func(m *client.Mirror) error {
			if got := m.Items(); !reflect.DeepEqual(got, want) {
				return fmt.Errorf("the mirror has %v, want %v", got, want)
			}
			return m.Err()
		}
		if err := checkEqualsScan(load()); err != nil {
			s.t.Error(err)
		}
		wait.WithinPromise(s.t, recoveryMax, func() error { return checkEqualsScan(existingMirror) })
	}
}

// TestAMirrorSurvivesAReset has a mirror miss more changes than the group retains. The mirror must reload the shard,
// drop the keys that were deleted meanwhile, and never expose a partially loaded shard.
func TestAMirrorSurvivesAReset(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: shards, Groups: 1})
		writer, reader, ctx := c.Client(), clientAt(t, c, "10.2.0.1", client.Options{}), t.Context()
		const keys = 40
		write := func(first int, value []byte) {
			for i := range keys {
				_, err := writer.Put(ctx, fmt.Sprint("{m}", first+i), value)
				mustSucceed(t, err)
			}
		}
		write(0, nil)
		m, err := reader.Mirror(ctx, "{m}")
		mustSucceed(t, err)
		watch, err := reader.WatchPrefix(ctx, "{m}")
		mustSucceed(t, err)
		changed := m.Changed()
		cutOff(c, "10.2.0.1")
		time.Sleep(5 * time.Second) // until the client gives up on its streams
		_, err = writer.Delete(ctx, "{m}0")
		mustSucceed(t, err)
		write(1, make([]byte, 60<<10))
		c.Net.SetRateLimit(c.Nodes[0].Host, "10.2.0.1", 8<<20) // so that the keys arrive in several messages
		c.Net.HealAll()
		if e, err := watch.Next(ctx); e.Kind != client.EventReset {
			t.Fatalf("a watch got %v (error %v), want a reset", e.Kind, err)
		}
		select {
		case <-changed:
		case <-time.After(recoveryMax):
		}
		items := m.Items()
		if _, hasDeletedKey := m.Get("{m}0"); hasDeletedKey || len(items) != keys {
			t.Errorf("after its first change the mirror has %d keys, and still has the deleted key: %v", len(items), hasDeletedKey)
		}
		for _, item := range items {
			if len(item.Value) == 0 {
				t.Errorf("%s has its old value", item.Key)
			}
		}
	})
}

// TestALossyClientLosesOnlyAnswersToWrites checks that a lossy client loses only the responses to writes, whichever
// group of a transaction does the writing.
func TestALossyClientLosesOnlyAnswersToWrites(t *testing.T) {
	runScenario(t, fault{}, "{app}", func(s *scenario) {
		kv := clientAt(s.t, s.Cluster, "10.2.0.1", client.Options{}, lossy.DialOption(func() bool { return true }))
		keys := keyOfEachGroup(s.Cluster)
		for i, key := range keys {
			otherGroupCompare := client.Absent("nothing" + keys[1-i])
			_, err := kv.Txn().If(otherGroupCompare).Then(client.GetOp(key)).Commit(s.ctx)
			mustSucceed(s.t, err)
			if _, err := kv.Txn().If(otherGroupCompare).Then(client.PutOp(key, nil)).Commit(s.ctx); !errors.Is(err, client.ErrUnknownOutcome) {
				s.t.Errorf("a write of %s returned %v, want ErrUnknownOutcome", key, err)
			}
		}
	})
}
