package sampling

import (
	"bytes"
	"cmp"
	"context"
	"time"

	"github.com/flotilla-kv/flotilla/internal/flow/pace"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// seekCost is the cost of a seek or a lookup, in reads of small keys.
const seekCost = 8

// meter counts and paces the work of a request. Its unit is that of machine.ReadCost.
type meter struct {
	ctx  context.Context
	scan *pace.Scan
	cost int
}

func (m *meter) read(bytes int) {
	m.cost += machine.ReadCost(1, bytes)
	m.scan.Read(bytes)
}

func (m *meter) seek() { m.read((seekCost - 1) * machine.ReadCostBytes) }

// limit is the point at which a step of work ends: a reading of the meter, or a time.
type limit struct {
	cost int
	time time.Time
}

func (m *meter) hasReached(l limit) bool { return m.cost >= l.cost || time.Now().After(l.time) }

// cursor walks forward through the stored records for a sample of disk usage, up to the key hi. It visits only a selection:
// the same ranges of key names in each of several locally stored shards (copies).
type cursor struct {
	view      *statestore.View
	meter     *meter
	selection selection
	hi        []byte
	// If limit is set, the cursor ends when that is reached, and sets stopKey to the first key that it has not covered.
	limit   *limit
	stopKey []byte

	// iter covers one copy only. One move may pass any number of deleted keys, and cannot be interrupted.
	iter *statestore.Iter
	// at is the range of the current record.
	at  storeRange
	err error
}

// seek moves to the first record at or after a key, and reports whether there is one.
func (c *cursor) seek(key []byte) bool {
	for {
		r, exists := c.selection.from(key)
		if !exists || bytes.Compare(r.lo, c.hi) >= 0 || !c.mayRead(r.lo) {
			return false
		}
		if r.copy != c.at.copy {
			if c.close() != nil {
				return false
			}
			end := r.copy.end
			if bytes.Compare(c.hi, end) < 0 {
				end = c.hi
			}
			c.iter = c.view.NewKeyIter(r.lo, end)
		}
		c.at = r
		if !c.iter.Valid() || bytes.Compare(c.iter.Key(), r.lo) < 0 {
			c.meter.seek()
			c.iter.SeekGE(r.lo)
		}
		if c.isInRange() {
			return true
		}
		key = c.keyAfterRange()
	}
}

// next moves to the next record, and reports whether there is one.
func (c *cursor) next() bool {
	if c.iter.Next(); c.isInRange() {
		return c.mayRead(c.iter.Key())
	}
	return c.seek(c.keyAfterRange())
}

func (c *cursor) isInRange() bool { return c.iter.Valid() && bytes.Compare(c.iter.Key(), c.at.hi) < 0 }

// keyAfterRange returns where to go on after the iterator has left the current range.
func (c *cursor) keyAfterRange() []byte {
	if c.iter.Valid() {
		return c.iter.Key()
	}
	return c.at.copy.end
}

func (c *cursor) mayRead(key []byte) bool {
	if c.err = cmp.Or(c.err, c.meter.ctx.Err()); c.err != nil {
		return false
	}
	if c.limit != nil && c.meter.hasReached(*c.limit) {
		c.stopKey = bytes.Clone(key)
		return false
	}
	return true
}

// name returns the stored name of the current record. It is valid until the next move.
func (c *cursor) name() []byte { return c.iter.Key()[len(c.at.copy.space):] }

// close returns the first error of the cursor.
func (c *cursor) close() error {
	if c.iter != nil {
		c.err = cmp.Or(c.err, c.iter.Close())
		c.iter = nil
	}
	return c.err
}
