package virtual

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/nodetest"
)

// TestWritesWithLargeRepliesTakeEffectOnce increments counters with writes that have large replies. The leader first
// refuses them for lack of space, so the Redis port resends them under a new sequence number of its session. Meanwhile
// responses are lost.
func TestWritesWithLargeRepliesTakeEffectOnce(t *testing.T) {
	t.Parallel()
	nodetest.Virtual(t, func(t *testing.T, c *nodetest.Cluster) {
		c.Bootstrap(3, cluster.Shape{Groups: 2})
		kv := c.Client()
		if _, err := kv.Put(t.Context(), "large", bytes.Repeat([]byte("v"), 600_000)); err != nil {
			t.Fatal(err)
		}
		c.SetDelay(10 * time.Millisecond)
		leader := c.LeaderOf("large")
		time.AfterFunc(100*time.Millisecond+rand.N(200*time.Millisecond), func() { c.Isolate(leader) })
		time.AfterFunc(1500*time.Millisecond, c.Heal)
		var clients sync.WaitGroup
		for i, counter := range []string{"{large}a", "{large}b", "c", "d", "e", "f"} {
			commands := []string{"MULTI", "GET large", "INCR " + counter, "EXEC"}
			if i%2 == 0 {
				commands = []string{fmt.Sprintf(`EVAL "redis.call('INCR', KEYS[2]) return redis.call('GET', KEYS[1])" 2 large %s`, counter)}
			}
			clients.Go(func() {
				redis := connTo(c, (leader+1)%3)
				defer redis.close()
				successes, unknownOutcomes := repeatUntilSucceeded(redis, commands, 4)
				item, err := kv.Get(t.Context(), counter)
				if got, _ := strconv.Atoi(string(item.Value)); err != nil || successes < 4 || got < successes || got > successes+unknownOutcomes {
					t.Errorf("%s is %d (%v) after %d replies and %d unknown outcomes, want 4 replies and one increment for each, and at most one for each unknown outcome", counter, got, err, successes, unknownOutcomes)
				}
			})
		}
		clients.Wait()
	})
}

// repeatUntilSucceeded sends commands until the last one has succeeded the given number of times, or has failed too
// often.
func repeatUntilSucceeded(redis *conn, commands []string, times int) (successes, unknownOutcomes int) {
	for tries := 0; successes < times && tries < 5*times; tries++ {
		var err error
		for _, command := range commands {
			_, err = redis.do(command)
		}
		switch {
		case err == nil:
			successes++
		case !strings.HasPrefix(err.Error(), "NOTAPPLIED"):
			unknownOutcomes++
		}
	}
	return successes, unknownOutcomes
}
