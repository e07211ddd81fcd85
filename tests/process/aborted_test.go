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
	"github.com/flotilla-kv/flotilla/internal/base/limits"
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

// numbersIn reads keys as of one time. Absent ones are 0.
func numbersIn(t testing.TB, c *redis.Client, keys []string) []int {
	t.Helper()
	values, err := c.MGet(t.Context(), keys...).Result()
	if err != nil {
		t.Fatal(err)
	}
	numbers := make([]int, len(keys))
	for i, value := range values {
		if text, there := value.(string); there {
			if numbers[i], err = strconv.Atoi(text); err != nil {
				t.Fatal(err)
			}
		}
	}
	return numbers
}

// allTheSame requires that all keys have the same number, and returns it.
func allTheSame(t testing.TB, c *redis.Client, keys []string) int {
	t.Helper()
	numbers := numbersIn(t, c, keys)
	for _, n := range numbers {
		if n != numbers[0] {
			t.Fatalf("%v are %v: a transaction took effect in part", keys, numbers)
		}
	}
	return numbers[0]
}

// free requires that the keys can be written, all at once and without the help of whoever may have
// locked them. It returns how long that took.
func free(t testing.TB, c *redis.Client, keys []string, after string) time.Duration {
	t.Helper()
	began := time.Now()
	var writing sync.WaitGroup
	for _, key := range keys {
		writing.Go(func() {
			if err := c.IncrBy(t.Context(), key, 0).Err(); err != nil {
				t.Errorf("after %s a write of %s failed: %v", after, key, err)
			}
		})
	}
	writing.Wait()
	return time.Since(began)
}

// TestDeadlinesOfTransactions: a transaction whose deadline has passed has no effect. One whose
// deadline passes on the way took effect on all keys or on none, says which if it is asked, and
// leaves no lock.
func TestDeadlinesOfTransactions(t *testing.T) {
	c := processes.Found(t, 3, cluster.Shape{})
	keys, store, door := apart(c), c.Client(), c.Redis(0)
	past, cancel := context.WithDeadline(t.Context(), time.Now().Add(-time.Second))
	defer cancel()
	if err := addToAll(past, store, keys); err == nil || errors.Is(err, client.ErrUnknownOutcome) {
		t.Errorf("with a deadline in the past: %v, want an error that says that nothing happened", err)
	}
	if n := allTheSame(t, door, keys); n != 0 {
		t.Fatalf("a transaction with a deadline in the past took effect")
	}

	var mu sync.Mutex // guards what follows
	applied, unknown, failed := 0, 0, 0
	bothSeen := func() bool {
		mu.Lock()
		defer mu.Unlock()
		return applied > 0 && failed > 0
	}
	var callers sync.WaitGroup
	for range 4 {
		callers.Go(func() {
			for n := 0; n < 100 || n < 1000 && !bothSeen(); n++ { // a slow machine needs later deadlines
				ctx, cancel := context.WithTimeout(t.Context(), rand.N(time.Duration(max(100, n))*time.Millisecond))
				err := addToAll(ctx, store, keys)
				cancel()
				var open *client.UnknownOutcomeError
				asked := errors.As(err, &open)
				if asked {
					outcome, askErr := store.Outcome(t.Context(), open.Write)
					if askErr != nil || outcome == client.Expired {
						t.Errorf("the outcome of a transaction: %v, %v", outcome, askErr)
					} else if err = nil; outcome == client.NotApplied {
						err = context.DeadlineExceeded
					}
				}
				mu.Lock()
				if asked {
					unknown++
				}
				if err == nil {
					applied++
				} else {
					failed++
				}
				mu.Unlock()
			}
		})
	}
	callers.Wait()
	free(t, door, keys, "the last deadline")
	if n := allTheSame(t, door, keys); n != applied {
		t.Errorf("%d transactions took effect, %d by what their callers heard", n, applied)
	}
	t.Logf("%d transactions took effect, %d did not; %d callers had to ask", applied, failed, unknown)
	if !bothSeen() {
		t.Error("the deadlines test nothing")
	}
}

// transactingClient is the first argument with which TestKilledClients starts this binary as a client.
const transactingClient = "transacting-client"

func TestMain(m *testing.M) {
	if len(os.Args) > 3 && os.Args[1] == transactingClient {
		fmt.Println(transactUntilKilled(strings.Split(os.Args[2], ","), os.Args[3:]))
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

// TestKilledClients kills -9 programs in the middle of their transactions. Their keys can be
// written again, and no transaction takes effect in part.
func TestKilledClients(t *testing.T) {
	c := processes.Found(t, 3, cluster.Shape{})
	keys, door := apart(c), c.Redis(0)
	args := append([]string{transactingClient, strings.Join(c.Servers(), ",")}, keys...)
	for kill := range sized(100, 5) {
		var programs []*processes.Process
		for range 3 {
			programs = append(programs, processes.Launch(t, os.Args[0], "client", args...))
		}
		for _, program := range programs {
			program.WaitLine("transacting", wait.Deadline)
		}
		pause(t.Context(), time.Duration(rand.IntN(20_000))*time.Microsecond)
		for _, program := range programs {
			program.Kill()
		}
		t.Logf("the keys were written %v after the kill", free(t, door, keys, fmt.Sprintf("kill %d of the clients", kill)))
		allTheSame(t, door, keys)
	}
}

// TestTooLargeTransactions: what exceeds a limit is refused with the limit, changes nothing and
// leaves the connection as it was. What just fits is carried out.
func TestTooLargeTransactions(t *testing.T) {
	c := processes.Found(t, 3, cluster.Shape{})
	door := c.Redis(0)
	const most, some = limits.RequestOpsMax, 20_000
	keys := numbered("many", most+1)
	refused := func(what string, err error) {
		t.Helper()
		if err == nil || !strings.Contains(err.Error(), fmt.Sprint(most)) && !strings.Contains(err.Error(), "80 MiB") {
			t.Errorf("%s: %v, want an error that names the limit", what, err)
		}
		if n, err := door.Exists(t.Context(), keys[:100]...).Result(); err != nil || n != 0 {
			t.Errorf("%s was refused, and left %d of 100 keys, %v", what, n, err)
		}
	}
	// multi returns the first error. Clients such as go-redis only show that of EXEC.
	multi := func(keys []string, value string) (first error) {
		conn := dialDoor(t, c.RESP(0))
		conn.send("MULTI")
		conn.reply()
		err := conn.pipelined(len(keys), func(i int) []string { return []string{"SET", keys[i], value} }, func(i int, reply string) error {
			if first == nil && reply != "+QUEUED" {
				first = errors.New(reply)
			}
			return nil
		})
		conn.send("EXEC")
		if reply := conn.reply(); err != nil || (first == nil) != strings.HasPrefix(reply, "*") {
			t.Errorf("EXEC: %s, %v after %v", reply, err, first)
		}
		return first
	}
	large := strings.Repeat("v", 1<<20)
	refused("MSET with too many keys", door.MSet(t.Context(), pairs(keys, "v")...).Err())
	refused("MULTI with too many commands", multi(keys, "v"))
	refused("MSET with too many bytes", door.MSet(t.Context(), pairs(keys[:84], large[:1_000_000])...).Err())
	refused("MULTI with too many bytes", multi(keys[:84], large[:1_000_000]))
	txn := c.Client().Txn()
	for _, key := range keys {
		txn.Then(client.PutOp(key, []byte("v")))
	}
	_, err := txn.Commit(t.Context())
	refused("a transaction of the Go client with too many operations", err)

	// TestLargeTransactions has larger ones.
	if err := door.MSet(t.Context(), pairs(keys[:some], 1)...).Err(); err != nil {
		t.Errorf("MSET with %d keys: %v", some, err)
	}
	if n, err := door.Exists(t.Context(), keys...).Result(); err != nil || n != some {
		t.Errorf("%d keys exist, %v; want %d", n, err, some)
	}
	if err := multi(keys[:9], large[:1_000_000]); err != nil {
		t.Errorf("MULTI with 9 MB: %v", err)
	}
	free(t, door, keys[100:120], "large transactions")
}

// TestTransactionsOnLostShards: while a group has no quorum, transactions that name one of its
// keys are refused, and their other keys stay usable. Transactions that were under way when the
// quorum was lost are finished when it is back.
func TestTransactionsOnLostShards(t *testing.T) {
	t.Parallel()
	c := processes.Found(t, 5, cluster.Shape{Shards: 64, Groups: 8})
	s := balancedCluster(t, c)
	keys, store, door := apart(c), c.Client(), c.Redis(0)
	busy := make([]string, len(keys)) // keys of the same shards that are in transactions all the time
	for i, key := range keys {
		busy[i] = "{" + key + "}busy"
	}
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	var running sync.WaitGroup
	for range 4 {
		running.Go(func() {
			for ctx.Err() == nil {
				_ = addToAll(ctx, store, busy) // fails while groups are lost
			}
		})
	}
	waitCounter(t, door, busy[0], 50)
	_, lost := loseAMajority(t, c, s)

	var alive, dead []string
	for i, key := range keys {
		if slices.Contains(lost, s.Groups[i+1].Id) { // the first one is the config group
			dead = append(dead, key)
			continue
		}
		alive = append(alive, key)
		wait.NoError(t, func() error { return door.Incr(t.Context(), key).Err() })
	}
	for _, key := range dead { // until the nodes know that the group is lost, a decision can be in doubt
		wait.NoError(t, func() error {
			if err := door.Incr(t.Context(), key).Err(); err == nil || !strings.Contains(err.Error(), "quorum") {
				return fmt.Errorf("a write of a lost group: %w", err)
			}
			return nil
		})
	}
	for _, key := range dead {
		// The group with the highest ID decides, so the lost one does in some of these.
		for _, others := range [][]string{alive[:1], alive[len(alive)-1:], alive} {
			_, err := door.TxPipelined(t.Context(), func(p redis.Pipeliner) error {
				for _, other := range append([]string{key}, others...) {
					p.Incr(t.Context(), other)
				}
				return nil
			})
			if err == nil || !strings.HasPrefix(err.Error(), "NOTAPPLIED") {
				t.Errorf("EXEC with a key of a group without quorum: %v, want NOTAPPLIED", err)
			}
			free(t, door, alive, "EXEC was refused")
			short, cancel := context.WithTimeout(t.Context(), time.Second)
			err = addToAll(short, store, append([]string{key}, others...))
			cancel()
			if err == nil || errors.Is(err, client.ErrUnknownOutcome) {
				t.Errorf("a transaction with a key of a group without quorum: %v, want an error that says that nothing happened", err)
			}
			free(t, door, alive, "a deadline has passed")
		}
	}
	if n := allTheSame(t, door, alive); n != 1 {
		t.Errorf("the keys of the other groups are %d after one increment: a transaction that was refused took effect", n)
	}

	c.StartAll()
	c.Settle()
	stop()
	running.Wait()
	wait.NoError(t, func() error { return addToAll(t.Context(), store, busy) })
	free(t, door, busy, "the quorum was back")
	allTheSame(t, door, busy)
}
