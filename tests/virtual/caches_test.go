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

// outdatedMax is how long a client's cache may keep an old value if a node other than the client's fails. The
// limit is in virtual time.
const outdatedMax = 1500 * time.Millisecond

// TestCachesAreOutdatedOnlyBriefly has clients of all nodes cache keys that are written before, during and after a
// fault. Each key is written only once, so no later write can make up for a lost invalidation.
func TestCachesAreOutdatedOnlyBriefly(t *testing.T) {
	const keys, writeInterval = 16, 250 * time.Millisecond
	forEachFault(t, "{cached}", func(s *scenario) {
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
		checkCaches := func(want any) func() error {
			return func() (err error) {
				for _, c := range caches {
					err = errors.Join(err, c.checkAll(want))
				}
				return err
			}
		}
		wait.NoError(s.t, checkCaches(nil))

		s.scheduleFault(time.Second)
		var writers sync.WaitGroup
		writtenAt := make([]time.Time, keys)
		for k := range keys {
			c := s.dial(s.survivors()[k%len(s.survivors())])
			writers.Add(1)
			s.atOffset(time.Duration(k-1)*writeInterval-3*time.Millisecond, func() {
				defer writers.Done()
				_, err := c.do("SET", fmt.Sprint(s.key, k), "new")
				s.checkServed(c, err)
				writtenAt[k] = time.Now()
			})
		}
		s.runFault()
		writers.Wait()
		wait.WithinPromise(s.t, recoveryMax, checkCaches("new"))

		var atSurvivors, atVictim maxDuration
		for _, c := range caches {
			outdated := &atSurvivors
			if c.node == s.victim {
				outdated = &atVictim
			}
			c.mu.Lock()
			for _, entry := range c.dropped {
				if entry.requestedAt.After(writtenAt[entry.key]) {
					s.t.Errorf("%v returned the old value of key %d for a read that began %v after the write", c, entry.key, entry.requestedAt.Sub(writtenAt[entry.key]))
				}
				outdated.record(entry.droppedAt.Sub(writtenAt[entry.key]), "a cache at %v %s kept key %d, written %s", c, c.mode, entry.key, s.formatFaultOffset(writtenAt[entry.key]))
			}
			c.mu.Unlock()
		}
		atSurvivors.checkAtMost(s.t, outdatedMax)
		// Clients of an unplugged machine receive nothing, so only their own timeout can help them.
		if s.victim >= 0 && !s.isSilent {
			atVictim.checkAtMost(s.t, outdatedMax)
		}
	}, isolatedFollower)
}

// cacheEntry is one value in a client's cache.
type cacheEntry struct {
	key                    int
	value                  any
	requestedAt, droppedAt time.Time
}

// cache is a client that caches all keys, and rereads a key as soon as it is invalidated.
type cache struct {
	*conn
	// socket is the network connection of conn. Unlike conn.netConn, it stays set after it has been closed.
	socket net.Conn
	prefix string
	mode   string

	// mu guards the fields below.
	mu sync.Mutex
	// entries holds the cached value of each key, or nil.
	entries []*cacheEntry
	// pending holds the requests that have no reply yet.
	pending []*cacheEntry
	// dropped holds the invalidated entries that had the value from before the write.
	dropped []*cacheEntry
	// broken is true once the connection has ended.
	broken bool
}

func (s *scenario) startCache(node int, mode string, keys int) *cache {
	c := &cache{conn: s.dial(node), prefix: s.key, mode: mode, entries: make([]*cacheEntry, keys)}
	c.socket = c.netConn
	s.mustDo(c.conn, "HELLO 3")
	s.mustDo(c.conn, "CLIENT TRACKING ON", mode)
	for k := range keys {
		c.request(k)
	}
	s.clients.Go(func() {
		for !c.broken {
			message, err := c.receive(wait.Deadline)
			c.handle(message, err)
			if !errors.Is(err, net.ErrClosed) {
				s.checkServed(c.conn, err)
			}
		}
	})
	return c
}

func (c *cache) request(key int) {
	c.pending = append(c.pending, &cacheEntry{key: key, requestedAt: time.Now()})
	fmt.Fprintf(c.socket, "GET %s%d\r\n", c.prefix, key) // receive reports any error
}

func (c *cache) handle(message any, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	invalidation, isPush := message.(push)
	c.broken = c.netConn == nil
	if isPush || c.broken {
		for k := range c.entries {
			if c.broken || invalidation[1] == nil || slices.Contains(invalidation[1].([]any), any(fmt.Sprint(c.prefix, k))) {
				c.drop(k)
			}
		}
		return
	}
	entry := c.pending[0]
	c.pending = c.pending[1:]
	if err != nil {
		c.request(entry.key)
	} else {
		entry.value = message
		c.entries[entry.key] = entry
	}
}

func (c *cache) drop(key int) {
	entry := c.entries[key]
	if entry == nil {
		return
	}
	entry.droppedAt = time.Now()
	c.entries[key] = nil
	if entry.value == nil {
		c.dropped = append(c.dropped, entry)
	}
	c.request(key)
}

// checkAll returns an error unless every key is cached with the given value, or the connection has ended.
func (c *cache) checkAll(value any) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for k, v := range c.entries {
		if !c.broken && (v == nil || v.value != value) {
			return fmt.Errorf("a cache at %v %s has %+v for key %d, want %v", c, c.mode, v, k, value)
		}
	}
	return nil
}
