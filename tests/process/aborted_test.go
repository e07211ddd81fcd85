//go:build process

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
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

func goClient(t testing.TB, servers string) *client.Client {
	t.Helper()
	c, err := client.New(client.Options{Servers: strings.Split(servers, ","), Timeout: 30 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	return c
}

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

// free requires that the keys can be written within a time, all at once and without the help of
// whoever may have locked them.
func free(t testing.TB, c *redis.Client, keys []string, within time.Duration, after string) {
	t.Helper()
	var writing sync.WaitGroup
	for _, key := range keys {
		writing.Go(func() {
			began := time.Now()
			if err := c.IncrBy(t.Context(), key, 0).Err(); err != nil || time.Since(began) > within {
				t.Errorf("after %s a write of %s took %s (%v), want less than %s", after, key, time.Since(began).Round(time.Millisecond), err, within)
			}
		})
	}
	writing.Wait()
}

// TestDeadlinesOfTransactions: a transaction whose deadline has passed has no effect. One whose
// deadline passes on the way took effect on all keys or on none, says which if it is asked, and
// leaves no lock.
func TestDeadlinesOfTransactions(t *testing.T) {
	c := startCluster(t, 3)
	keys, store, door := apart(t, c), goClient(t, c.servers()), c.redis(0)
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
	var callers sync.WaitGroup
	for range 4 {
		callers.Go(func() {
			for range 100 {
				ctx, cancel := context.WithTimeout(t.Context(), time.Duration(rand.IntN(100))*time.Millisecond)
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
	free(t, door, keys, time.Second, "the last deadline")
	if n := allTheSame(t, door, keys); n != applied {
		t.Errorf("%d transactions took effect, %d by what their callers heard", n, applied)
	}
	t.Logf("%d transactions took effect, %d did not; %d callers had to ask", applied, failed, unknown)
	if applied == 0 || failed == 0 {
		t.Error("the deadlines test nothing")
	}
}

// transactingClient names the servers and keys for TestTransactingClient.
const transactingClient = "FLOTILLA_TRANSACTING_CLIENT"

// TestTransactingClient is a program that runs transactions until it is killed.
func TestTransactingClient(t *testing.T) {
	servers, keys, run := strings.Cut(os.Getenv(transactingClient), " ")
	if !run {
		t.Skip("TestKilledClients starts this as a process of its own")
	}
	store := goClient(t, servers)
	for n := 0; ; n++ {
		if err := addToAll(context.Background(), store, strings.Fields(keys)); err != nil {
			t.Fatal(err)
		}
		if n == 10 {
			fmt.Println("transacting")
		}
	}
}

// TestKilledClients kills -9 programs in the middle of their transactions. Their keys can be
// written within 1.5 s.
func TestKilledClients(t *testing.T) {
	c := startCluster(t, 3)
	keys, door := apart(t, c), c.redis(0)
	t.Setenv(transactingClient, c.servers()+" "+strings.Join(keys, " "))
	for kill := range sized(100, 5) {
		var programs []*processes.Process
		for range 3 {
			programs = append(programs, processes.Launch(t, os.Args[0], "client", "-test.run", "^TestTransactingClient$"))
		}
		for _, program := range programs {
			program.WaitLine("transacting", 30*time.Second)
		}
		wait(t.Context(), time.Duration(rand.IntN(20_000))*time.Microsecond)
		for _, program := range programs {
			program.Kill()
		}
		free(t, door, keys, 1500*time.Millisecond, fmt.Sprintf("kill %d of the clients", kill))
		allTheSame(t, door, keys)
	}
}

// TestTooLargeTransactions: what exceeds a limit is refused with the limit, changes nothing and
// leaves the connection as it was. What just fits is carried out.
func TestTooLargeTransactions(t *testing.T) {
	c := startCluster(t, 3)
	door := c.redis(0)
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
		conn := dialDoor(t, c.resp(0))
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
	txn := goClient(t, c.servers()).Txn()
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
	free(t, door, keys[100:120], time.Second, "large transactions")
}

// TestTransactionsOnLostShards: while a group has no quorum, transactions that name one of its
// keys are refused, and their other keys stay usable. Transactions that were under way when the
// quorum was lost are finished when it is back.
func TestTransactionsOnLostShards(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 5, "--groups", "8", "--shards", "64")
	s := balancedCluster(t, c)
	keys, store, door := apart(t, c), goClient(t, c.servers()), c.redis(0)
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
		if slices.Contains(lost, s.Groups[i+1].ID) { // the first one is the config group
			dead = append(dead, key)
			continue
		}
		alive = append(alive, key)
		processes.Eventually(t, 20*time.Second, func() error { return door.Incr(t.Context(), key).Err() })
	}
	for _, key := range dead { // until the nodes know that the group is lost, a decision can be in doubt
		processes.Eventually(t, 20*time.Second, func() error {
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
			free(t, door, alive, time.Second, "EXEC was refused")
			short, cancel := context.WithTimeout(t.Context(), time.Second)
			err = addToAll(short, store, append([]string{key}, others...))
			cancel()
			if err == nil || errors.Is(err, client.ErrUnknownOutcome) {
				t.Errorf("a transaction with a key of a group without quorum: %v, want an error that says that nothing happened", err)
			}
			free(t, door, alive, time.Second, "a deadline has passed")
		}
	}
	if n := allTheSame(t, door, alive); n != 1 {
		t.Errorf("the keys of the other groups are %d after one increment: a transaction that was refused took effect", n)
	}

	for i, node := range c.nodes {
		select {
		case <-node.Exited:
			c.start(i)
			c.waitReady(i)
		default:
		}
	}
	stop()
	running.Wait()
	processes.Eventually(t, 20*time.Second, func() error { return addToAll(t.Context(), store, busy) })
	free(t, door, busy, time.Second, "the quorum was back")
	allTheSame(t, door, busy)
}
