package virtual

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// countCalls has some callers repeat a call for a while. It returns how many calls have returned true.
func countCalls(callerCount int, duration time.Duration, call func(caller int) bool) int {
	var callers sync.WaitGroup
	var count atomic.Int64
	end := time.Now().Add(duration)
	for i := range callerCount {
		callers.Go(func() {
			for time.Now().Before(end) {
				if call(i) {
					count.Add(1)
				}
			}
		})
	}
	callers.Wait()
	return int(count.Load())
}

// impatientContext ends after a random time. An even caller has a deadline, and an odd one cancels.
func impatientContext(caller int, limitMax time.Duration) (context.Context, context.CancelFunc) {
	limit := 1 + rand.N(limitMax)
	if caller%2 == 0 {
		return context.WithTimeout(context.Background(), limit)
	}
	ctx, cancel := context.WithCancel(context.Background())
	time.AfterFunc(limit, cancel)
	return ctx, cancel
}

func TestImpatientCallersDoNotStopBundles(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newRivalry(t, nodes)
		c.SetDelay(time.Millisecond)
		kv, a, b := c.defaultClient(), c.keys.Replace("$a"), c.keys.Replace("$b")
		const patientCount = 48
		patientCommits := func(impatientCount int, limitMax time.Duration) int {
			return countCalls(patientCount+impatientCount, 500*time.Millisecond, func(caller int) bool {
				txn := kv.Txn().Then(client.IncrOp(a, 1), client.IncrOp(b, 1))
				if caller >= patientCount {
					ctx, cancel := impatientContext(caller, limitMax)
					defer cancel()
					_, _ = txn.Commit(ctx)
					return false
				}
				r, err := txn.Commit(t.Context())
				if err != nil || r.Results[0].Number != r.Results[1].Number {
					t.Errorf("got %+v (%v), want equal numbers", r, err)
				}
				return true
			})
		}
		undisturbed := patientCommits(0, 0)
		for impatientCount, limitMax := range map[int]time.Duration{4: 5 * time.Millisecond, 16: 50 * time.Millisecond} {
			n := patientCommits(impatientCount, limitMax)
			t.Logf("%d commits beside %d impatient callers, and %d without", n, impatientCount, undisturbed)
			if n < undisturbed/4 {
				t.Errorf("%d impatient callers have reduced the commits of the others from %d to %d", impatientCount, undisturbed, n)
			}
		}
	})
}

// TestReadsOfChangingKeysShareLocks has one connection that writes the keys of all readers without a pause.
func TestReadsOfChangingKeysShareLocks(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, nodes *nodetest.Cluster) {
		c := newRivalry(t, nodes)
		c.SetDelay(time.Millisecond)
		// A read that locks alone takes five log commands or more. 48 readers are too few for bundles of first attempts.
		for _, load := range []struct{ readerCount, commandsMax int }{{48, 3}, {192, 1}} {
			readerCount := load.readerCount
			conns := make([]*conn, 1+readerCount)
			for i := range conns {
				conns[i] = connTo(nodes, i%len(c.Nodes))
				defer conns[i].close()
			}
			commandsBefore, writeCount := c.total("flotilla_commands_proposed_total"), 0
			readCount := countCalls(len(conns), 500*time.Millisecond, func(caller int) bool {
				var err error
				if caller == 0 {
					writeCount++
					_, err = conns[0].do(c.keys.Replace(fmt.Sprintf("MSET $a %d $b %[1]d $c %[1]d", writeCount)))
				} else {
					err = readEqualValues(conns[caller], c.keys.Replace("MGET $a $b $c"))
				}
				if err != nil {
					t.Error(err)
				}
				return caller > 0
			})
			commandCount := c.total("flotilla_commands_proposed_total") - commandsBefore
			t.Logf("%d readers: %d reads, %d writes, %d log commands", readerCount, readCount, writeCount, commandCount)
			if commandCount > load.commandsMax*readCount {
				t.Errorf("%d reads took %d log commands, want at most %d for each", readCount, commandCount, load.commandsMax)
			}
		}
	})
}

func readEqualValues(redis *conn, command string) error {
	reply, err := redis.do(command)
	if values, _ := reply.([]any); len(values) != 3 || values[0] != values[1] || values[1] != values[2] {
		return errors.Join(err, fmt.Errorf("got %v, want three equal values", reply))
	}
	return nil
}
