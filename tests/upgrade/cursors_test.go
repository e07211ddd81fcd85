//go:build process && long

package upgrade

import (
	"fmt"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/flotilla-kv/flotilla/internal/testkit/cluster"
	"github.com/flotilla-kv/flotilla/internal/testkit/wait"
	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// cursorKeys is the number of keys that SCAN must find, and of the elements of each collection.
const cursorKeys = 2000

// openScan is a scan in progress. It continues at whichever node it is given.
type openScan struct {
	command string
	cursor  uint64
	pages   int
	seen    map[string]bool
}

// beginScans reads the first pages of each scan command.
func (c *mixedCluster) beginScans(node int) (scans []*openScan) {
	for _, command := range []string{"SCAN", "HSCAN", "SSCAN", "ZSCAN"} {
		s := &openScan{command: command, seen: make(map[string]bool)}
		c.stepScan(s, node)
		c.stepScan(s, node)
		scans = append(scans, s)
	}
	return scans
}

func (c *mixedCluster) stepScan(s *openScan, node int) {
	c.t.Helper()
	ctx, rdb := c.t.Context(), c.Redis(node)
	// Errors are retried, because a node gives up on a command if an election takes long.
	wait.NoError(c.t, func() error {
		var page *redis.ScanCmd
		switch s.command {
		case "SCAN":
			page = rdb.Scan(ctx, s.cursor, "item*", 70)
		case "HSCAN":
			page = rdb.HScan(ctx, "hash", s.cursor, "", 10)
		case "SSCAN":
			page = rdb.SScan(ctx, "set", s.cursor, "", 10)
		default:
			page = rdb.ZScan(ctx, "zset", s.cursor, "", 10)
		}
		names, next, err := page.Result()
		if err != nil {
			return err
		}
		for _, name := range names {
			if strings.HasPrefix(name, "item") {
				s.seen[name] = true
			}
		}
		s.cursor = next
		return nil
	})
	s.pages++
}

// finishScans continues scans at the given nodes in turn.
func (c *mixedCluster) finishScans(when string, scans []*openScan, nodes ...int) {
	c.t.Helper()
	for _, s := range scans {
		for i := 0; s.cursor != 0; i++ {
			c.stepScan(s, nodes[i%len(nodes)])
			if s.pages > 200 {
				c.t.Fatalf("%s: page %d of %s has the cursor %d", when, s.pages, s.command, s.cursor)
			}
		}
		if len(s.seen) != cursorKeys {
			c.t.Errorf("%s: %s has returned %d of %d names", when, s.command, len(s.seen), cursorKeys)
		}
	}
}

// TestCursorsThroughAnUpgrade passes cursors between the last release and this build.
func TestCursorsThroughAnUpgrade(t *testing.T) {
	old, current := releasedBuild(t, releases.Latest()), currentBuild(t)
	c := newCluster(t, []build{old, old, old}, cluster.Shape{Shards: 16, Groups: 4})
	var pairs, members []any
	var scored []redis.Z
	for i := range cursorKeys {
		name := fmt.Sprint("item", i)
		pairs, members, scored = append(pairs, name, "v"), append(members, name), append(scored, redis.Z{Member: name})
	}
	wait.NoError(t, func() error {
		_, err := c.Redis(0).Pipelined(t.Context(), func(p redis.Pipeliner) error {
			p.MSet(t.Context(), pairs...)
			p.HSet(t.Context(), "hash", pairs...)
			p.SAdd(t.Context(), "set", members...)
			p.ZAdd(t.Context(), "zset", scored...)
			return nil
		})
		return err
	})
	ofRestarted, ofRunning := c.beginScans(0), c.beginScans(1)
	c.restart(0, current)
	c.waitHealthy()
	c.finishScans("after a restart of the old node", ofRestarted, 0, 1, 2)
	c.finishScans("from an old node", ofRunning, 0, 1, 2)
	c.finishScans("from a new node", c.beginScans(0), 1, 0, 2)
}
