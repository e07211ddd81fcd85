//go:build process && long

package process

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/processes"
)

const cachedKeys = 16

func cachedKey(i int) string { return fmt.Sprint("cached-", i%cachedKeys) }

// cachedValue is a value of a counter that a client has had in its cache.
type cachedValue struct {
	key, value    int
	invalidations int       // of the key, that the client had got when it asked for the value
	asked, ended  time.Time // ended is zero while the client has it
}

// cachingClient keeps all counters in its cache, and reads one again as soon as it is told of a change.
type cachingClient struct {
	conn net.Conn
	in   *bufio.Reader
	// bcast clients get an invalidation with a key only for a write. Others also get one if their node may have missed changes.
	bcast bool

	mu            sync.Mutex // guards the fields below
	has           [cachedKeys]*cachedValue
	asked         []*cachedValue // without a reply yet
	invalidations [cachedKeys]int
	history       []*cachedValue
	resets        int
	err           error
}

func startCaching(t *testing.T, addr, mode string) *cachingClient {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	c := &cachingClient{conn: conn, in: bufio.NewReader(conn), bcast: mode == "BCAST"}
	fmt.Fprintf(conn, "HELLO 3\r\nCLIENT TRACKING ON %s\r\n", mode)
	for line := ""; line != "+OK"; {
		if line = c.line(); line == "" || line[0] == '-' {
			t.Fatalf("tracking: %q", line)
		}
	}
	for key := range cachedKeys {
		c.ask(key)
	}
	var reading sync.WaitGroup
	t.Cleanup(func() { conn.Close(); reading.Wait() })
	reading.Go(func() {
		for c.receive() {
		}
	})
	return c
}

// line is "" if the connection has ended.
func (c *cachingClient) line() string {
	line, _ := c.in.ReadString('\n')
	return strings.TrimSpace(line)
}

func (c *cachingClient) ask(key int) {
	c.asked = append(c.asked, &cachedValue{key: key, invalidations: c.invalidations[key], asked: time.Now()})
	fmt.Fprintf(c.conn, "GET %s\r\n", cachedKey(key))
}

func (c *cachingClient) drop(key int) {
	if v := c.has[key]; v != nil {
		v.ended, c.has[key] = time.Now(), nil
		c.ask(key)
	}
}

// receive handles one reply or message.
func (c *cachingClient) receive() (more bool) {
	first := c.line()
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case first == ">2":
		c.line()
		c.line()
		names := c.line()
		if names == "_" {
			c.resets++
			for key := range cachedKeys {
				c.drop(key)
			}
			return true
		}
		count, _ := strconv.Atoi(strings.TrimPrefix(names, "*"))
		for range count {
			c.line()
			key, _ := strconv.Atoi(strings.TrimPrefix(c.line(), "cached-"))
			c.invalidations[key]++
			c.drop(key)
		}
	case first == "" || len(c.asked) == 0:
		c.err = fmt.Errorf("the client got %q", first)
	case first[0] == '-':
		c.ask(c.asked[0].key)
		c.asked = c.asked[1:]
	default:
		v := c.asked[0]
		if first != "_" {
			v.value, _ = strconv.Atoi(c.line())
		}
		c.asked, c.has[v.key], c.history = c.asked[1:], v, append(c.history, v)
	}
	return c.err == nil
}

// lacks returns an error unless the cache has the last value of each counter. acked has the times of their increments.
func (c *cachingClient) lacks(acked *[cachedKeys][]time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, v := range c.has {
		if v == nil || v.value != len(acked[key]) {
			return fmt.Errorf("counter %d is %d, but a cache has %+v (%v)", key, len(acked[key]), v, c.err)
		}
	}
	return nil
}

// judge checks the history, and logs the longest time for which a value was kept after the next one had been acknowledged.
func (c *cachingClient) judge(t *testing.T, acked *[cachedKeys][]time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var stale time.Duration
	for _, v := range c.history {
		if c.bcast && v.value < v.invalidations {
			t.Errorf("counter %d was %d after %d invalidations", v.key, v.value, v.invalidations)
		}
		if v.value >= len(acked[v.key]) {
			continue
		}
		next := acked[v.key][v.value]
		if next.Before(v.asked) {
			t.Errorf("counter %d was %d, although it had been incremented %v before", v.key, v.value, v.asked.Sub(next))
		}
		stale = max(stale, v.ended.Sub(next))
	}
	t.Logf("%d values were cached, %d times all were invalidated, the oldest was outdated for %v", len(c.history), c.resets, stale.Round(time.Millisecond))
}

// TestCachesFollowTheCluster: clients cache counters while others increment them, shards move, and other nodes are killed or stand still.
// No value is older than a write that was acknowledged before its read, or with BCAST than the invalidations before it. Writes come in
// rounds, and after each all caches must get the last values, so that a later write cannot hide a lost invalidation.
func TestCachesFollowTheCluster(t *testing.T) {
	c := processes.Found(t, 3, cluster.Shape{Shards: cachedKeys})
	writer := c.Client(0)
	caches := []*cachingClient{startCaching(t, c.RESP(0), ""), startCaching(t, c.RESP(0), ""), startCaching(t, c.RESP(0), "BCAST")}
	ctx, stop := context.WithCancel(t.Context())
	var disturbing sync.WaitGroup
	defer disturbing.Wait()
	defer stop()
	disturbing.Go(func() { moveAbout(ctx, c, 200*time.Millisecond, cachedKeys, cachedKey) })
	done := make(chan struct{})
	disturbing.Go(func() {
		defer close(done)
		for i := 0; i < sized(30, 2) && pause(ctx, 2*time.Second); i++ {
			if victim := 1 + rand.IntN(2); i%2 == 0 {
				c.Kill(victim)
				pause(ctx, time.Second)
				c.Start(victim)
				c.WaitReady(victim)
			} else {
				c.Process(victim).Signal(syscall.SIGSTOP)
				pause(ctx, sized(6*time.Second, 3*time.Second))
				c.Process(victim).Signal(syscall.SIGCONT)
			}
		}
	})
	var acked [cachedKeys][]time.Time
	for over := false; !over && !t.Failed(); {
		var writing sync.WaitGroup
		for key := range cachedKeys {
			writing.Go(func() {
				for range 1 + rand.IntN(3) {
					if _, err := writer.Incr(t.Context(), cachedKey(key), 1); err != nil {
						t.Error(err)
					}
					acked[key] = append(acked[key], time.Now())
				}
			})
		}
		writing.Wait()
		for _, cache := range caches {
			wait.NoError(t, func() error { return cache.lacks(&acked) })
		}
		select {
		case <-done:
			over = true
		default:
		}
	}
	for _, cache := range caches {
		cache.judge(t, &acked)
	}
}
