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

// cachedValue is one value of a counter that a client has cached.
type cachedValue struct {
	key, value int
	// invalidations counts the invalidations of the key that the client had received when it requested the value.
	invalidations int
	// requestedAt is when the client requested the value. droppedAt is when it dropped the value, or zero while it is
	// cached.
	requestedAt, droppedAt time.Time
}

// cachingClient caches all counters, and rereads a counter as soon as it is invalidated.
type cachingClient struct {
	conn net.Conn
	in   *bufio.Reader
	// isBroadcast is true in BCAST mode, where only a write causes an invalidation that names a key. In the default mode, a
	// node also sends one if it may have missed changes.
	isBroadcast bool

	// mu guards the fields below.
	mu     sync.Mutex
	cached [cachedKeys]*cachedValue
	// pending holds the requests that have no reply yet.
	pending       []*cachedValue
	invalidations [cachedKeys]int
	history       []*cachedValue
	// resets counts the messages that invalidated all keys at once.
	resets int
	err    error
}

func startCaching(t *testing.T, addr, mode string) *cachingClient {
	conn, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	c := &cachingClient{conn: conn, in: bufio.NewReader(conn), isBroadcast: mode == "BCAST"}
	fmt.Fprintf(conn, "HELLO 3\r\nCLIENT TRACKING ON %s\r\n", mode)
	for line := ""; line != "+OK"; {
		if line = c.readLine(); line == "" || line[0] == '-' {
			t.Fatalf("CLIENT TRACKING was answered with %q, want OK", line)
		}
	}
	for key := range cachedKeys {
		c.request(key)
	}
	var reading sync.WaitGroup
	t.Cleanup(func() { conn.Close(); reading.Wait() })
	reading.Go(func() {
		for c.receive() {
		}
	})
	return c
}

// readLine reads one line. It returns "" if the connection has ended.
func (c *cachingClient) readLine() string {
	line, _ := c.in.ReadString('\n')
	return strings.TrimSpace(line)
}

func (c *cachingClient) request(key int) {
	c.pending = append(c.pending, &cachedValue{key: key, invalidations: c.invalidations[key], requestedAt: time.Now()})
	fmt.Fprintf(c.conn, "GET %s\r\n", cachedKey(key))
}

func (c *cachingClient) drop(key int) {
	if v := c.cached[key]; v != nil {
		v.droppedAt = time.Now()
		c.cached[key] = nil
		c.request(key)
	}
}

// receive handles one reply or invalidation message. It returns false after an error.
func (c *cachingClient) receive() (ok bool) {
	firstLine := c.readLine()
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case firstLine == ">2": // a push message: the word "invalidate", and then the keys, or null for all keys
		c.readLine()
		c.readLine()
		names := c.readLine()
		if names == "_" {
			c.resets++
			for key := range cachedKeys {
				c.drop(key)
			}
			return true
		}
		count, _ := strconv.Atoi(strings.TrimPrefix(names, "*"))
		for range count {
			c.readLine()
			key, _ := strconv.Atoi(strings.TrimPrefix(c.readLine(), "cached-"))
			c.invalidations[key]++
			c.drop(key)
		}
	case firstLine == "" || len(c.pending) == 0:
		c.err = fmt.Errorf("the client got %q", firstLine)
	case firstLine[0] == '-':
		c.request(c.pending[0].key)
		c.pending = c.pending[1:]
	default:
		v := c.pending[0]
		if firstLine != "_" {
			v.value, _ = strconv.Atoi(c.readLine())
		}
		c.pending = c.pending[1:]
		c.cached[v.key] = v
		c.history = append(c.history, v)
	}
	return c.err == nil
}

// checkCurrent returns an error unless the cache holds the latest value of every counter. ackTimes holds the time at
// which each increment was acknowledged.
func (c *cachingClient) checkCurrent(ackTimes *[cachedKeys][]time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, v := range c.cached {
		if v == nil || v.value != len(ackTimes[key]) {
			return fmt.Errorf("counter %d is %d, but a cache has %+v (%v)", key, len(ackTimes[key]), v, c.err)
		}
	}
	return nil
}

// checkHistory checks all values that were ever cached. It logs the longest time that a value stayed cached after the
// next one was acknowledged.
func (c *cachingClient) checkHistory(t *testing.T, ackTimes *[cachedKeys][]time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	var staleMax time.Duration
	for _, v := range c.history {
		if c.isBroadcast && v.value < v.invalidations {
			t.Errorf("counter %d was %d after %d invalidations, want at least one increment for each invalidation", v.key, v.value, v.invalidations)
		}
		if v.value >= len(ackTimes[v.key]) {
			continue
		}
		nextAckedAt := ackTimes[v.key][v.value]
		if nextAckedAt.Before(v.requestedAt) {
			t.Errorf("counter %d was %d, although it had been incremented %v before", v.key, v.value, v.requestedAt.Sub(nextAckedAt))
		}
		staleMax = max(staleMax, v.droppedAt.Sub(nextAckedAt))
	}
	t.Logf("%d values were cached, %d times all were invalidated, the oldest was outdated for %v", len(c.history), c.resets, staleMax.Round(time.Millisecond))
}

// TestCachesFollowTheCluster has clients cache counters while another client increments them, shards move, and other
// nodes are killed or suspended. A read must reflect every write that was acknowledged before it. With BCAST, it must
// also reflect every invalidation that came before it.
//
// Writes come in rounds, and all caches must reach the latest values after each round. That way a later write cannot
// hide a lost invalidation.
func TestCachesFollowTheCluster(t *testing.T) {
	c := processes.Bootstrap(t, 3, cluster.Shape{Shards: cachedKeys})
	writer := c.Client(0)
	caches := []*cachingClient{startCaching(t, c.RESP(0), ""), startCaching(t, c.RESP(0), ""), startCaching(t, c.RESP(0), "BCAST")}
	ctx, stop := context.WithCancel(t.Context())
	var disturbing sync.WaitGroup
	defer disturbing.Wait()
	defer stop()
	disturbing.Go(func() { moveRandomly(ctx, c, 200*time.Millisecond, cachedKeys, cachedKey) })
	done := make(chan struct{})
	disturbing.Go(func() {
		defer close(done)
		for i := 0; i < soakOrShort(30, 2) && pause(ctx, 2*time.Second); i++ {
			if victim := 1 + rand.IntN(2); i%2 == 0 {
				c.Kill(victim)
				pause(ctx, time.Second)
				c.Start(victim)
				c.WaitReady(victim)
			} else {
				c.Process(victim).Signal(syscall.SIGSTOP)
				pause(ctx, soakOrShort(6*time.Second, 3*time.Second))
				c.Process(victim).Signal(syscall.SIGCONT)
			}
		}
	})
	var ackTimes [cachedKeys][]time.Time
	for finished := false; !finished && !t.Failed(); {
		var writing sync.WaitGroup
		for key := range cachedKeys {
			writing.Go(func() {
				for range 1 + rand.IntN(3) {
					if _, err := writer.Incr(t.Context(), cachedKey(key), 1); err != nil {
						t.Error(err)
					}
					ackTimes[key] = append(ackTimes[key], time.Now())
				}
			})
		}
		writing.Wait()
		for _, cache := range caches {
			wait.NoError(t, func() error { return cache.checkCurrent(&ackTimes) })
		}
		select {
		case <-done:
			finished = true
		default:
		}
	}
	for _, cache := range caches {
		cache.checkHistory(t, &ackTimes)
	}
}
