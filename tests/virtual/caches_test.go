package virtual

import (
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
)

// outdatedMax is "outdated for 1.5 s at most" in docs/perf.md, Failover. It is for faults of other nodes.
const outdatedMax = 1500 * time.Millisecond

// TestCachesAreOutdatedOnlyBriefly: clients of all nodes cache keys, which are written before, during and
// after a fault. Each key is written only once, so no later write can make up for a lost invalidation.
func TestCachesAreOutdatedOnlyBriefly(t *testing.T) {
	const keys, step = 16, 250 * time.Millisecond
	throughFaults(t, "{cached}", func(s *scene) {
		var caches []*cache
		for i := range nodes {
			for _, mode := range []string{"", "BCAST"} {
				caches = append(caches, s.startCache(i, mode, keys))
			}
		}
		defer func() {
			for _, c := range caches {
				c.socket.Close()
			}
		}()
		allHave := func(want any) func() error {
			return func() (err error) {
				for _, c := range caches {
					err = errors.Join(err, c.lacks(want))
				}
				return err
			}
		}
		wait.NoError(s.t, allHave(nil))

		s.plan(time.Second)
		var writing sync.WaitGroup
		written := make([]time.Time, keys)
		for k := range keys {
			c := s.dial(s.spared()[k%len(s.spared())])
			writing.Add(1)
			s.at(time.Duration(k-1)*step-3*time.Millisecond, func() {
				defer writing.Done()
				_, err := c.do("SET", fmt.Sprint(s.key, k), "new")
				s.served(c, err)
				written[k] = time.Now()
			})
		}
		s.suffer()
		writing.Wait()
		wait.Promised(s.t, recoveryMax, allHave("new"))

		var spared, victims longest
		for _, c := range caches {
			outdated := &spared
			if c.node == s.victim {
				outdated = &victims
			}
			c.mu.Lock()
			for _, old := range c.dropped {
				if old.asked.After(written[old.key]) {
					s.t.Errorf("%v gave the old value of key %d, %v after the write", c, old.key, old.asked.Sub(written[old.key]))
				}
				outdated.note(old.dropped.Sub(written[old.key]), "a cache at %v %s kept key %d, written %s", c, c.mode, old.key, s.when(written[old.key]))
			}
			c.mu.Unlock()
		}
		spared.atMost(s.t, outdatedMax)
		if s.victim >= 0 && !s.deaf { // nothing reaches the clients of a lost machine: they need a timeout
			victims.atMost(s.t, outdatedMax)
		}
	}, isolatedFollower)
}

// cached is a value in a cache.
type cached struct {
	key            int
	value          any
	asked, dropped time.Time
}

// cache is a client that keeps all keys, and reads one again as soon as it is told of a change.
type cache struct {
	*conn
	socket net.Conn // stays when conn is closed
	prefix string
	mode   string

	mu      sync.Mutex // guards what follows
	has     []*cached  // by key
	asked   []*cached  // without a reply yet
	dropped []*cached  // those that had the old value
	broken  bool
}

func (s *scene) startCache(node int, mode string, keys int) *cache {
	c := &cache{conn: s.dial(node), prefix: s.key, mode: mode, has: make([]*cached, keys)}
	c.socket = c.nc
	s.must(c.conn, "HELLO 3")
	s.must(c.conn, "CLIENT TRACKING ON", mode)
	for k := range keys {
		c.ask(k)
	}
	s.clients.Go(func() {
		for !c.broken {
			message, err := c.receive(wait.Deadline)
			if c.handle(message, err); !errors.Is(err, net.ErrClosed) {
				s.served(c.conn, err)
			}
		}
	})
	return c
}

func (c *cache) ask(key int) {
	c.asked = append(c.asked, &cached{key: key, asked: time.Now()})
	fmt.Fprintf(c.socket, "GET %s%d\r\n", c.prefix, key) // receive shows a failure
}

func (c *cache) handle(message any, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	invalidation, pushed := message.(push)
	c.broken = c.nc == nil
	if pushed || c.broken {
		for k := range c.has {
			if c.broken || invalidation[1] == nil || slices.Contains(invalidation[1].([]any), any(fmt.Sprint(c.prefix, k))) {
				c.drop(k)
			}
		}
		return
	}
	v := c.asked[0]
	if c.asked = c.asked[1:]; err != nil {
		c.ask(v.key)
	} else {
		v.value, c.has[v.key] = message, v
	}
}

func (c *cache) drop(key int) {
	v := c.has[key]
	if v == nil {
		return
	}
	if v.dropped, c.has[key] = time.Now(), nil; v.value == nil {
		c.dropped = append(c.dropped, v)
	}
	c.ask(key)
}

// lacks returns an error unless all keys are in the cache with a value, or its connection has ended.
func (c *cache) lacks(value any) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for k, v := range c.has {
		if !c.broken && (v == nil || v.value != value) {
			return fmt.Errorf("a cache at %v %s has %+v for key %d, want %v", c, c.mode, v, k, value)
		}
	}
	return nil
}
