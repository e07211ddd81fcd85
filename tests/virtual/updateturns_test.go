package virtual

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// turnBench runs Updates on one node with two groups.
type turnBench struct {
	*nodetest.Cluster
	t  *testing.T
	kv *client.Client
	// tags has a key of each group.
	tags []string
}

func withTurnBench(t *testing.T, test func(b turnBench)) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(1, cluster.Shape{Shards: shards, Groups: 2, Replicas: 1})
		b := turnBench{c, t, clientAt(t, c, benchIP, client.Options{}), keyOfEachGroup(c)}
		mustSucceed(t, b.kv.Update(t.Context(), func(tx *client.Tx) error { return addTo(tx, "first", 1) }))
		test(b)
	})
}

func numberAt(tx *client.Tx, key string) (int, error) {
	item, err := tx.Get(key)
	if errors.Is(err, client.ErrNotFound) {
		err = nil
	}
	n, _ := strconv.Atoi(string(item.Value))
	return n, err
}

func addTo(tx *client.Tx, key string, amount int) error {
	n, err := numberAt(tx, key)
	tx.Put(key, []byte(strconv.Itoa(n+amount)))
	return err
}

func addToField(tx *client.Tx, key, field string) error {
	value, err := tx.Hash(key).Get(field)
	if errors.Is(err, client.ErrNotFound) {
		err = nil
	}
	n, _ := strconv.Atoi(string(value))
	tx.Hash(key).Put(field, []byte(strconv.Itoa(n+1)))
	return err
}

// crowd runs Updates on many callers, which the clients share. It returns the attempts for each commit. f gets the
// caller's number, and random numbers that are the same in each attempt.
func (b turnBench) crowd(clients []*client.Client, callers, rounds int, f func(*client.Tx, int, *rand.Rand) error) float64 {
	var attempts atomic.Int64
	var running sync.WaitGroup
	for i := range callers {
		running.Go(func() {
			for round := range rounds {
				err := clients[i%len(clients)].Update(b.t.Context(), func(tx *client.Tx) error {
					attempts.Add(1)
					return f(tx, i, rand.New(rand.NewPCG(uint64(i), uint64(round))))
				})
				if err != nil {
					b.t.Errorf("caller %d: %v", i, err)
				}
			}
		})
	}
	running.Wait()
	return float64(attempts.Load()) / float64(callers*rounds)
}

func (b turnBench) wantAtMost(what string, got, limit float64) {
	b.t.Helper()
	b.t.Logf("%s: %.2f", what, got)
	if got > limit {
		b.t.Errorf("%s: got %.2f, want at most %.2f", what, got, limit)
	}
}

// inTurn runs an Update that reads both groups and increments a key, and makes its first attempt fail. The later
// attempts also call f.
func (b turnBench) inTurn(ctx context.Context, kv *client.Client, key string, f func(*client.Tx)) error {
	attempts := 0
	return kv.Update(ctx, func(tx *client.Tx) error {
		err := errors.Join(tx.Prefetch(b.tags[0], b.tags[1], key), addTo(tx, key, 1))
		if attempts++; attempts == 1 {
			_, err = kv.Incr(ctx, key, 1)
		} else {
			f(tx)
		}
		return err
	})
}

// block returns when an Update has the turn on a key. Its function blocks until the test ends.
func (b turnBench) block(kv *client.Client, key string) {
	hasTurn := make(chan struct{})
	go b.inTurn(b.t.Context(), kv, key, func(*client.Tx) {
		close(hasTurn)
		<-b.t.Context().Done()
		runtime.Goexit()
	})
	<-hasTurn
}

// secondsOf returns how long an Update takes.
func (b turnBench) secondsOf(kv *client.Client, f func(*client.Tx) error) float64 {
	began := time.Now()
	mustSucceed(b.t, kv.Update(b.t.Context(), f))
	return time.Since(began).Seconds()
}

func incrementOf(key string) func(*client.Tx) error {
	return func(tx *client.Tx) error { return addTo(tx, key, 1) }
}

func TestSkewedUpdatesNeedFewAttempts(t *testing.T) {
	withTurnBench(t, func(b turnBench) {
		const accounts = 1000
		clients := []*client.Client{b.kv}
		transfer := func(tx *client.Tx, _ int, random *rand.Rand) error {
			zipf := rand.NewZipf(random, 1.1, 1, accounts-1)
			return errors.Join(addTo(tx, fmt.Sprint(zipf.Uint64()), -1), addTo(tx, fmt.Sprint(zipf.Uint64()), 1))
		}
		b.wantAtMost("attempts of a transfer", b.crowd(clients, 64, 10, transfer), 1.8)
		b.wantAtMost("attempts on a field", b.crowd(clients, 32, 4, func(tx *client.Tx, _ int, _ *rand.Rand) error {
			return errors.Join(tx.Prefetch(b.tags...), addToField(tx, "hash", "field"))
		}), 3.5)
		for i := range 7 {
			clients = append(clients, clientAt(b.t, b.Cluster, fmt.Sprint("10.2.1.", i+1), client.Options{}))
		}
		b.wantAtMost("attempts with eight clients", b.crowd(clients, 64, 10, transfer), 3)

		keys := make([]string, accounts)
		for i := range keys {
			keys[i] = fmt.Sprint(i)
		}
		mustSucceed(b.t, b.kv.Update(b.t.Context(), func(tx *client.Tx) error {
			sum, err := 0, tx.Prefetch(keys...)
			for _, key := range keys {
				n, _ := numberAt(tx, key)
				sum += n
			}
			if field, _ := tx.Hash("hash").Get("field"); sum != 0 || string(field) != "128" {
				b.t.Errorf("the accounts add up to %d and the field is %s, want 0 and 128", sum, field)
			}
			return err
		}))
	})
}

func TestOnlyRivalsWaitForATurn(t *testing.T) {
	withTurnBench(t, func(b turnBench) {
		const quick = 0.05
		b.block(b.kv, "a")
		b.wantAtMost("seconds in another database", b.secondsOf(b.kv.Database(1), incrementOf("a")), quick)
		b.block(b.kv, "b")
		b.wantAtMost("seconds of an Update that only reads the key", b.secondsOf(b.kv, func(tx *client.Tx) error {
			_, err := numberAt(tx, "b")
			return errors.Join(err, addTo(tx, "other", 1))
		}), quick)

		// Pairs of callers conflict on their own fields.
		began := time.Now()
		b.crowd([]*client.Client{b.kv}, 64, 1, func(tx *client.Tx, caller int, _ *rand.Rand) error {
			time.Sleep(20 * time.Millisecond)
			return errors.Join(tx.Prefetch(b.tags...), addToField(tx, "hash", fmt.Sprint(caller/2)))
		})
		b.wantAtMost("seconds on 32 fields", time.Since(began).Seconds(), 0.3)
	})
}

func TestSlowFunctionsDelayOtherUpdatesBriefly(t *testing.T) {
	withTurnBench(t, func(b turnBench) {
		ctx := b.t.Context()
		b.block(b.kv, "blocked")
		b.wantAtMost("seconds beside a blocked function", b.secondsOf(b.kv, incrementOf("blocked")), 0.15)
		b.wantAtMost("seconds of the next Update", b.secondsOf(b.kv, incrementOf("blocked")), 0.05)

		var once sync.Once
		mustSucceed(b.t, b.inTurn(ctx, b.kv, "nested", func(*client.Tx) {
			once.Do(func() { b.wantAtMost("seconds of a nested Update", b.secondsOf(b.kv, incrementOf("nested")), 0.15) })
		}))

		for key, exit := range map[string]func(){"panic": func() { panic("on purpose") }, "Goexit": runtime.Goexit} {
			var exited sync.WaitGroup
			exited.Go(func() {
				defer func() { _ = recover() }()
				_ = b.inTurn(ctx, b.kv, key, func(*client.Tx) { exit() })
			})
			exited.Wait()
			b.wantAtMost("seconds after "+key, b.secondsOf(b.kv, incrementOf(key)), 0.05)
		}

		// Each of these would keep the queue busy for three seconds or more.
		for key, slow := range map[string]func(*client.Tx){
			"slow functions":    func(*client.Tx) { time.Sleep(90 * time.Millisecond) },
			"blocked functions": func(*client.Tx) { time.Sleep(time.Minute) },
			"endless readers": func(tx *client.Tx) {
				for i := 0; i < 100 && tx.Prefetch(fmt.Sprint(i)) == nil; i++ {
				}
			},
		} {
			ctx, cancel := context.WithCancel(ctx)
			for range 32 {
				go b.inTurn(ctx, b.kv, key, slow)
			}
			time.Sleep(50 * time.Millisecond)
			b.wantAtMost("seconds behind 32 "+key, b.secondsOf(b.kv, incrementOf(key)), 1.4)
			cancel()
		}
		time.Sleep(time.Minute)
	})
}

func TestAnUpdateStopsWaitingForItsTurn(t *testing.T) {
	withTurnBench(t, func(b turnBench) {
		b.block(b.kv, "a")
		ctx, cancel := context.WithTimeout(b.t.Context(), 30*time.Millisecond)
		defer cancel()
		if err := b.kv.Update(ctx, incrementOf("a")); !errors.Is(err, client.ErrBusy) || !errors.Is(err, context.DeadlineExceeded) {
			b.t.Errorf("at the deadline: got %v, want ErrBusy and DeadlineExceeded", err)
		}
		b.wantAtMost("seconds of the next Update", b.secondsOf(b.kv, incrementOf("a")), 0.15)

		b.block(b.kv, "b")
		began := time.Now()
		time.AfterFunc(30*time.Millisecond, func() { b.kv.Close() })
		if err := b.kv.Update(b.t.Context(), incrementOf("b")); !errors.Is(err, client.ErrClosed) {
			b.t.Errorf("after Close: got %v, want ErrClosed", err)
		}
		b.wantAtMost("seconds until Close ends the wait", time.Since(began).Seconds(), 0.05)
	})
}

func TestUpdatesOfOneGroupTakeNoTurns(t *testing.T) {
	withTurnBench(t, func(b turnBench) {
		// The first nested Update causes a conflict. The second would have to wait if the outer one then had a turn.
		attempts := 0
		mustSucceed(b.t, b.kv.Update(b.t.Context(), func(tx *client.Tx) error {
			err := addTo(tx, "key", 1)
			if attempts++; attempts <= 2 {
				b.wantAtMost("seconds of a nested Update", b.secondsOf(b.kv, incrementOf("key")), 0.05)
			}
			return err
		}))
	})
}

func TestAnUpdateWithTooManyKeysForATurnDoesNotGiveWay(t *testing.T) {
	withTurnBench(t, func(b turnBench) {
		keys := make([]string, 64)
		for i := range keys {
			keys[i] = fmt.Sprint(i)
		}
		b.block(b.kv, keys[0])
		attempts := 0
		mustSucceed(b.t, b.kv.Update(b.t.Context(), func(tx *client.Tx) error {
			attempts++
			err := tx.Prefetch(keys...)
			for _, key := range keys {
				err = errors.Join(err, addTo(tx, key, 1))
			}
			return errors.Join(err, addToField(tx, "hash", "field"))
		}))
		b.wantAtMost("attempts", float64(attempts), 1)
	})
}

// TestDistantUpdatesKeepCommitting has a round trip of 60 ms, and more callers than can commit before their deadlines.
func TestDistantUpdatesKeepCommitting(t *testing.T) {
	withTurnBench(t, func(b turnBench) {
		tags := b.tags
		b.Net.SetDelay(benchIP, b.Nodes[0].Host, 30*time.Millisecond)
		b.Net.SetDelay(b.Nodes[0].Host, benchIP, 30*time.Millisecond)
		transfer := func(tx *client.Tx) error { return errors.Join(addTo(tx, tags[0], 1), addTo(tx, tags[1], -1)) }
		// Without turns this takes more than a second.
		b.wantAtMost("seconds for a commit on two groups", b.secondsPerCommit(15*time.Second, transfer), 0.33)
		// With turns this would take two round trips.
		b.wantAtMost("seconds for a commit on one key", b.secondsPerCommit(4*time.Second, incrementOf("key")), 0.105)

		var rivals sync.WaitGroup
		defer rivals.Wait()
		rivals.Go(func() {
			b.crowd([]*client.Client{b.kv}, 8, 20, func(tx *client.Tx, _ int, _ *rand.Rand) error { return addTo(tx, tags[0], 1) })
		})
		time.Sleep(time.Second)
		b.wantAtMost("seconds on two groups beside rivals on one", b.secondsOf(b.kv, transfer), 5)
	})
}

// secondsPerCommit lets 64 callers repeat an Update with a timeout of three seconds.
func (b turnBench) secondsPerCommit(duration time.Duration, f func(*client.Tx) error) float64 {
	whole, cancel := context.WithTimeout(b.t.Context(), duration)
	defer cancel()
	var commits atomic.Int64
	var running sync.WaitGroup
	for i := range 64 {
		running.Go(func() {
			time.Sleep(time.Duration(i) * 47 * time.Millisecond)
			for whole.Err() == nil {
				ctx, cancel := context.WithTimeout(b.t.Context(), 3*time.Second)
				err := b.kv.Update(ctx, f)
				cancel()
				if err == nil && whole.Err() == nil {
					commits.Add(1)
				} else if err != nil && !errors.Is(err, context.DeadlineExceeded) {
					b.t.Error(err)
				}
			}
		})
	}
	running.Wait()
	return duration.Seconds() / float64(commits.Load())
}
