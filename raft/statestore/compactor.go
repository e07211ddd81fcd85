package statestore

import (
	"context"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"github.com/flotilla-kv/flotilla/raft/statestore/internal/pebblefiles"
	"github.com/flotilla-kv/flotilla/raft/statestore/internal/span"
)

// compactWaitMax limits how long the rewrite of a file waits for its compaction.
const compactWaitMax = time.Minute

// compactor makes Pebble compact particular tables, in order to remove damage or dead records from them.
type compactor struct {
	db      *pebble.DB
	files   *pebblefiles.Files
	buffers *buffers
	damage  *containment
	life    *lifetime
}

// rewriteTable compacts a table, if it is still live. If a table overlaps no other, a compaction would move
// it to the next level without rewriting it. To create an overlap, one of its keys is written again first.
func (c *compactor) rewriteTable(t pebble.SSTableInfo) error {
	key, isLive := t.Smallest.UserKey, false
	err := c.damage.withRepairLock(func() error {
		isLive = c.files.HasTable(t)
		if !isLive {
			return nil // The key's replica may have been destroyed.
		}
		return c.buffers.rewriteKey(key)
	})
	if err != nil || !isLive {
		return err
	}
	return c.compactSoon(span.Of(key, span.KeyAfter(key)))
}

// compactSoon compacts a span. Its wait is limited, because Pebble's own compactions have
// priority, and Pebble repeats a failing compaction until the damage is repaired.
func (c *compactor) compactSoon(s span.Span) error {
	ctx, cancel := context.WithTimeout(context.Background(), compactWaitMax)
	defer cancel()
	go func() {
		defer cancel()
		for c.life.Sleep(time.Second) {
			if ctx.Err() != nil || c.damage.BlocksCompactions() {
				return
			}
		}
	}()
	return c.db.Compact(ctx, s.Lo, s.Hi, false /* parallelize */)
}
