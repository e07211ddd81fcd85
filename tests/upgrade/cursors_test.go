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

// finishScans continues scans at the given nodes in turn. Their cursors must stay below cursorEnd, unless that is 0.
func (c *mixedCluster) finishScans(when string, scans []*openScan, cursorEnd uint64, nodes ...int) {
	c.t.Helper()
	for _, s := range scans {
		for i := 0; s.cursor != 0; i++ {
			c.stepScan(s, nodes[i%len(nodes)])
			if s.pages > 200 || (cursorEnd > 0 && s.cursor >= cursorEnd) {
				c.t.Fatalf("%s: page %d of %s has the cursor %d", when, s.pages, s.command, s.cursor)
			}
		}
		if len(s.seen) != cursorKeys {
			c.t.Errorf("%s: %s has returned %d of %d names", when, s.command, len(s.seen), cursorKeys)
		}
	}
}

// TestCursorsThroughAnUpgrade passes cursors between 0.7.0 and this build, and across the end of the upgrade.
func TestCursorsThroughAnUpgrade(t *testing.T) {
	old, current := releasedBuild(t, releases.Named("0.7.0")), currentBuild(t)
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
	ofRestarted, ofRunning, oldUntilFinish := c.beginScans(0), c.beginScans(1), c.beginScans(2)
	c.restart(0, current)
	c.waitHealthy()
	c.finishScans("after a restart of the old node", ofRestarted, 0, 0, 1, 2)
	c.finishScans("from an old node", ofRunning, 0, 0, 1, 2)
	c.finishScans("from a new node", c.beginScans(0), 0, 1, 0, 2)

	for _, i := range []int{1, 2} {
		c.restart(i, current)
		c.waitHealthy()
	}
	newUntilFinish := c.beginScans(0)
	c.waitSuccess("upgrade", "finish")
	// Nodes and groups learn of the new level one by one.
	wait.NoError(t, func() error {
		for i := range c.Nodes {
			for _, s := range c.beginScans(i)[1:] {
				if s.cursor >= 1<<31 {
					return fmt.Errorf("%s has the cursor %d", s.command, s.cursor)
				}
			}
		}
		return nil
	})
	c.finishScans("from an old node, after the upgrade", oldUntilFinish, 1e14, 0, 1, 2)
	c.finishScans("from a new node, after the upgrade", newUntilFinish, 1e14, 1, 2, 0)
}
