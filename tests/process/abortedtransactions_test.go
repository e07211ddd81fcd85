//go:build process && long

package process

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

// addToAll adds 1 to all keys in one transaction.
func addToAll(ctx context.Context, c *client.Client, keys []string) error {
	txn := c.Txn()
	for _, key := range keys {
		txn.Then(client.IncrOp(key, 1))
	}
	_, err := txn.Commit(ctx)
	return err
}

// numbersIn reads the keys atomically as integers. A missing key counts as 0.
func numbersIn(t testing.TB, c *redis.Client, keys []string) []int {
	t.Helper()
	values, err := c.MGet(t.Context(), keys...).Result()
	if err != nil {
		t.Fatal(err)
	}
	numbers := make([]int, len(keys))
	for i, value := range values {
		if text, ok := value.(string); ok {
			if numbers[i], err = strconv.Atoi(text); err != nil {
				t.Fatal(err)
			}
		}
	}
	return numbers
}

// requireEqualNumbers checks that all keys hold the same number, and returns it.
func requireEqualNumbers(t testing.TB, c *redis.Client, keys []string) int {
	t.Helper()
	numbers := numbersIn(t, c, keys)
	for _, n := range numbers {
		if n != numbers[0] {
			t.Fatalf("%v are %v: a transaction was partially applied", keys, numbers)
		}
	}
	return numbers[0]
}

// requireUnlocked writes all keys concurrently, and fails the test if a lock that was left behind prevents that. It
// returns how long the writes took.
func requireUnlocked(t testing.TB, c *redis.Client, keys []string, cause string) time.Duration {
	t.Helper()
	began := time.Now()
	var writers sync.WaitGroup
	for _, key := range keys {
		writers.Go(func() {
			if err := c.IncrBy(t.Context(), key, 0).Err(); err != nil {
				t.Errorf("after %s a write of %s failed: %v", cause, key, err)
			}
		})
	}
	writers.Wait()
	return time.Since(began)
}

// TestDeadlinesOfTransactions checks that a transaction with an expired deadline has no effect. If the deadline
// expires in flight, the transaction applies to all keys or to none, Outcome reports which, and no lock remains.
func TestDeadlinesOfTransactions(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	keys, store, rdb := keyPerGroup(c), c.Client(), c.Redis(0)
	expiredCtx, cancel := context.WithDeadline(t.Context(), time.Now().Add(-time.Second))
	defer cancel()
	if err := addToAll(expiredCtx, store, keys); err == nil || errors.Is(err, client.ErrUnknownOutcome) {
		t.Errorf("with a deadline in the past: %v, want an error that says that nothing happened", err)
	}
	if n := requireEqualNumbers(t, rdb, keys); n != 0 {
		t.Fatalf("a transaction with a deadline in the past took effect")
	}

	var mu sync.Mutex // guards the counters below
	appliedCount, unknownCount, failedCount := 0, 0, 0
	bothSeen := func() bool {
		mu.Lock()
		defer mu.Unlock()
		return appliedCount > 0 && failedCount > 0
	}
	var callers sync.WaitGroup
	for range 4 {
		callers.Go(func() {
			// A slow machine needs more attempts, with longer timeouts.
			for n := 0; n < 100 || (n < 1000 && !bothSeen()); n++ {
				ctx, cancel := context.WithTimeout(t.Context(), rand.N(time.Duration(max(100, n))*time.Millisecond))
				err := addToAll(ctx, store, keys)
				cancel()
				var unknownErr *client.UnknownOutcomeError
				wasUnknown := errors.As(err, &unknownErr)
				if wasUnknown {
					outcome, outcomeErr := store.Outcome(t.Context(), unknownErr.Write)
					if outcomeErr != nil || outcome == client.Expired {
						t.Errorf("Outcome returned %v and error %v, want it to know whether the transaction was applied", outcome, outcomeErr)
					} else if outcome == client.NotApplied {
						err = context.DeadlineExceeded
					} else {
						err = nil
					}
				}
				mu.Lock()
				if wasUnknown {
					unknownCount++
				}
				if err == nil {
					appliedCount++
				} else {
					failedCount++
				}
				mu.Unlock()
			}
		})
	}
	callers.Wait()
	requireUnlocked(t, rdb, keys, "the last deadline")
	if n := requireEqualNumbers(t, rdb, keys); n != appliedCount {
		t.Errorf("%d transactions took effect, want the %d that were reported as applied", n, appliedCount)
	}
	t.Logf("%d transactions took effect, %d did not; %d callers had to ask for the outcome", appliedCount, failedCount, unknownCount)
	if !bothSeen() {
		t.Error("want both applied and failed transactions, got only one kind")
	}
}

// transactingClient is the first argument that makes this test binary run as a client of TestKilledClients.
const transactingClient = "transacting-client"

func TestMain(m *testing.M) {
	if len(os.Args) > 3 && os.Args[1] == transactingClient {
		fmt.Println(transactUntilKilled(strings.Split(os.Args[2], ","), os.Args[3:]))
		os.Exit(1)
	}
	if len(os.Args) == 3 && os.Args[1] == owningClient {
		fmt.Println(ownUntilKilled(strings.Split(os.Args[2], ",")))
		os.Exit(1)
	}
	m.Run()
}

func transactUntilKilled(servers, keys []string) error {
	store, err := client.New(client.Options{Servers: servers, Timeout: wait.Deadline})
	for n := 0; err == nil; n++ {
		if n == 10 {
			fmt.Println("transacting")
		}
		err = addToAll(context.Background(), store, keys)
	}
	return err
}

// TestKilledClients kills client processes with -9 in the middle of their transactions. Their keys must become
// writable again, and no transaction may be partially applied.
func TestKilledClients(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	keys, rdb := keyPerGroup(c), c.Redis(0)
	args := append([]string{transactingClient, strings.Join(c.Servers(), ",")}, keys...)
	for kill := range soakOrShort(100, 5) {
		var clients []*processes.Process
		for range 3 {
			clients = append(clients, processes.Launch(t, os.Args[0], "client", args...))
		}
		for _, process := range clients {
			process.WaitLine("transacting", wait.Deadline)
		}
		pause(t.Context(), time.Duration(rand.IntN(20_000))*time.Microsecond)
		for _, process := range clients {
			process.Kill()
		}
		t.Logf("the keys were written %v after the kill", requireUnlocked(t, rdb, keys, fmt.Sprintf("kill %d of the clients", kill)))
		requireEqualNumbers(t, rdb, keys)
	}
}

// TestTooLargeTransactions checks that a transaction over a limit is refused with an error that names the limit. The
// transaction must change nothing and leave the connection usable. Transactions within the limits succeed.
func TestTooLargeTransactions(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{})
	rdb := c.Redis(0)
	const opsMax, opsWithinLimit = limits.RequestOpsMax, 20_000
	keys := numberedKeys("many", opsMax+1)
	checkRefused := func(description string, err error) {
		t.Helper()
		namesLimit := err != nil && (strings.Contains(err.Error(), fmt.Sprint(opsMax)) || strings.Contains(err.Error(), "80 MiB"))
		if !namesLimit {
			t.Errorf("%s: %v, want an error that names the limit", description, err)
		}
		if n, err := rdb.Exists(t.Context(), keys[:100]...).Result(); err != nil || n != 0 {
			t.Errorf("%s was refused, and left %d of 100 keys, %v", description, n, err)
		}
	}
	// multi sets the keys in one MULTI and returns the first error. It uses a raw connection, because clients such as
	// go-redis report only the error of EXEC.
	multi := func(keys []string, value string) (firstErr error) {
		conn := dialRaw(t, c.RESP(0))
		conn.send("MULTI")
		conn.reply()
		err := conn.sendPipelined(len(keys), func(i int) []string { return []string{"SET", keys[i], value} }, func(i int, reply string) error {
			if firstErr == nil && reply != "+QUEUED" {
				firstErr = errors.New(reply)
			}
			return nil
		})
		conn.send("EXEC")
		if reply := conn.reply(); err != nil || (firstErr == nil) != strings.HasPrefix(reply, "*") {
			t.Errorf("EXEC replied %s (connection error %v) after the queueing error %v, want an array exactly if queueing succeeded", reply, err, firstErr)
		}
		return firstErr
	}
	largeValue := strings.Repeat("v", 1<<20)
	checkRefused("MSET with too many keys", rdb.MSet(t.Context(), msetArgs(keys, "v")...).Err())
	checkRefused("EXISTS with too many keys", rdb.Exists(t.Context(), keys...).Err())
	checkRefused("MULTI with too many commands", multi(keys, "v"))
	checkRefused("MSET with too many bytes", rdb.MSet(t.Context(), msetArgs(keys[:84], largeValue[:1_000_000])...).Err())
	checkRefused("MULTI with too many bytes", multi(keys[:84], largeValue[:1_000_000]))
	txn := c.Client().Txn()
	for _, key := range keys {
		txn.Then(client.PutOp(key, []byte("v")))
	}
	_, err := txn.Commit(t.Context())
	checkRefused("a transaction of the Go client with too many operations", err)

	// TestLargeTransactions covers larger transactions that succeed.
	if err := rdb.MSet(t.Context(), msetArgs(keys[:opsWithinLimit], 1)...).Err(); err != nil {
		t.Errorf("MSET with %d keys: %v", opsWithinLimit, err)
	}
	if n, err := rdb.DBSize(t.Context()).Result(); err != nil || n != opsWithinLimit {
		t.Errorf("%d keys exist, %v; want %d", n, err, opsWithinLimit)
	}
	if err := multi(keys[:9], largeValue[:1_000_000]); err != nil {
		t.Errorf("MULTI with 9 MB: %v", err)
	}
	requireUnlocked(t, rdb, keys[100:120], "large transactions")
}

// TestTransactionsOnLostShards checks that a transaction is refused if one of its keys belongs to a group without
// quorum, and that its other keys stay usable. Transactions that were in flight when the quorum was lost finish once
// it is back.
func TestTransactionsOnLostShards(t *testing.T) {
	t.Parallel()
	c := processes.Bootstrap(t, 5, cluster.Shape{Shards: 64, Groups: 8})
	s := waitReplicasBalanced(t, c)
	keys, store, rdb := keyPerGroup(c), c.Client(), c.Redis(0)
	// busyKeys are in the same shards as keys, and transactions write them continuously.
	busyKeys := make([]string, len(keys))
	for i, key := range keys {
		busyKeys[i] = "{" + key + "}busy"
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var running sync.WaitGroup
	for range 4 {
		running.Go(func() {
			for ctx.Err() == nil {
				_ = addToAll(ctx, store, busyKeys) // fails while groups are lost
			}
		})
	}
	waitCounter(t, rdb, busyKeys[0], 50)
	_, lostGroups := loseAMajority(t, c, s)

	var liveKeys, lostKeys []string
	for i, key := range keys {
		if slices.Contains(lostGroups, s.Groups[i+1].Id) { // Groups[0] is the config group
			lostKeys = append(lostKeys, key)
			continue
		}
		liveKeys = append(liveKeys, key)
		wait.NoError(t, func() error { return rdb.Incr(t.Context(), key).Err() })
	}
	// Wait until the nodes know that the group is lost. Before that, the outcome of a write can be unknown.
	for _, key := range lostKeys {
		wait.NoError(t, func() error {
			if err := rdb.Incr(t.Context(), key).Err(); err == nil || !strings.Contains(err.Error(), "quorum") {
				return fmt.Errorf("a write to a group without quorum returned %w, want an error that mentions the quorum", err)
			}
			return nil
		})
	}
	for _, key := range lostKeys {
		// The group with the highest ID decides a transaction. In some of these cases, that is the lost group.
		for _, others := range [][]string{liveKeys[:1], liveKeys[len(liveKeys)-1:], liveKeys} {
			_, err := rdb.TxPipelined(t.Context(), func(p redis.Pipeliner) error {
				for _, other := range append([]string{key}, others...) {
					p.Incr(t.Context(), other)
				}
				return nil
			})
			if err == nil || !strings.HasPrefix(err.Error(), "NOTAPPLIED") {
				t.Errorf("EXEC with a key of a group without quorum: %v, want NOTAPPLIED", err)
			}
			requireUnlocked(t, rdb, liveKeys, "EXEC was refused")
			shortCtx, cancel := context.WithTimeout(t.Context(), time.Second)
			err = addToAll(shortCtx, store, append([]string{key}, others...))
			cancel()
			if err == nil || errors.Is(err, client.ErrUnknownOutcome) {
				t.Errorf("a transaction with a key of a group without quorum: %v, want an error that says that nothing happened", err)
			}
			requireUnlocked(t, rdb, liveKeys, "a deadline has passed")
		}
	}
	if n := requireEqualNumbers(t, rdb, liveKeys); n != 1 {
		t.Errorf("the keys of the other groups are %d after one increment: a transaction that was refused took effect", n)
	}

	c.StartAll()
	c.Settle()
	stop()
	running.Wait()
	wait.NoError(t, func() error { return addToAll(t.Context(), store, busyKeys) })
	requireUnlocked(t, rdb, busyKeys, "the quorum was back")
	requireEqualNumbers(t, rdb, busyKeys)
}
