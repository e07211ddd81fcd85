package machine

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// pairsGrowthMin is the number of pairs for which a MultiShardScan allocates at once.
const pairsGrowthMin = 32

// MultiShardScan scans one span in several shards, in ascending order. It uses one iterator for all of them, so an empty
// shard costs only a key comparison. The size limits of one page apply, roughly, to all results together.
type MultiShardScan struct {
	// EarliestExpiry is the earliest expiry among the keys found so far, or 0 if none of them expires.
	EarliestExpiry int64

	view shardView
	span Span
	// ranges are the name ranges to scan in each shard, without the shard's prefix. A nil hi means the end of the
	// shard.
	ranges []storedRange
	iter   *statestore.Iter
	// hasSought is true once iter has been positioned.
	hasSought bool
	// keysLeft is the number of keys that may still be returned, and pageKeys the limit of the next page.
	keysLeft, pageKeys uint64
	resultBytes        int
	// seekKey is a reusable buffer for seek keys.
	seekKey []byte
	// spare is the unused end of the last page's pairs. The next page begins there, so small shards share allocations.
	spare []Pair
}

// NewMultiShardScan begins a scan in the shards from firstShard to lastShard, inclusive. keysMax limits the total number
// of keys, but does not shorten the first page; 0 means the maximum for a page. The caller must close the scan.
func NewMultiShardScan(view *statestore.View, time int64, s Span, keysMax uint64, firstShard, lastShard shardmap.ShardID) *MultiShardScan {
	f := &MultiShardScan{view: newReadView(view, Copy{}, time), span: s, pageKeys: readPageLimits().keys(&s)}
	limit := uint64(readKeysMax)
	if s.CountOnly {
		limit = readCountMax
	}
	f.keysLeft = min(cmp.Or(keysMax, limit), limit)
	space := appendSpace(nil, kindValue, 0, 0)
	for _, keyRange := range f.view.visibleRanges(s) {
		hi, inShard := bytes.CutPrefix(keyRange.hi, space)
		if !inShard {
			hi = nil
		}
		f.ranges = append(f.ranges, storedRange{keyRange.lo[spaceBytes:], hi})
	}
	f.iter = view.NewIter(appendSpace(nil, kindValue, firstShard, 0), appendSpace(nil, kindValue, lastShard+1, 0))
	return f
}

// Full reports whether the scan has reached a limit, so that the caller must not scan another shard.
func (f *MultiShardScan) Full() bool {
	return f.keysLeft == 0 || f.resultBytes >= readBytesMax || f.view.bytesRead >= readExaminedBytesMax
}

// Scan returns one page of the scan's results in a shard's copy. Shards must be passed in ascending order.
func (f *MultiShardScan) Scan(shardCopy Copy) (Result, error) {
	f.view.shard = shardCopy.Shard
	f.view.inc = shardCopy.Incarnation
	if f.span.Reverse {
		return f.scanBackwards()
	}
	p := page{view: &f.view, span: f.span, limit: f.pageKeys, sizes: readPageLimits()}
	p.Pairs = f.spare
	for _, nameRange := range f.ranges {
		f.seekKey = AppendValueKey(f.seekKey[:0], shardCopy.Shard, shardCopy.Incarnation, nameRange.lo)
		isBehind := f.hasSought && f.iter.Valid() && bytes.Compare(f.iter.Key(), f.seekKey) < 0
		if !f.hasSought || isBehind {
			f.hasSought = true
			f.iter.SeekGE(f.seekKey)
		}
		for ; !p.full && f.iter.Valid(); f.iter.Next() {
			name, inShard := bytes.CutPrefix(f.iter.Key(), f.seekKey[:spaceBytes])
			if !inShard {
				break
			}
			if nameRange.hi != nil && bytes.Compare(name, nameRange.hi) >= 0 {
				break
			}
			if len(p.Pairs) == cap(p.Pairs) && !f.span.CountOnly {
				p.Pairs = slices.Grow(p.Pairs, pairsGrowthMin)
			}
			if err := p.add(name, f.iter.Value()); err != nil {
				return Result{}, err
			}
		}
		if err := f.iter.Error(); err != nil {
			return Result{}, err
		}
	}
	f.spare = p.Pairs[len(p.Pairs):]
	if p.Pairs = slices.Clip(p.Pairs); len(p.Pairs) == 0 {
		p.Pairs = nil
	}
	f.view.bytesRead += p.bytesRead
	f.notePage(&p.Result, p.bytes+len(p.Next), p.earliestExpiry)
	return p.Result, nil
}

// scanBackwards reads a page of the current shard with an iterator of its own. The shared one would have to sort the
// buffered writes of all shards before it could move backwards.
func (f *MultiShardScan) scanBackwards() (Result, error) {
	s := f.span
	s.Limit = f.pageKeys
	result, earliestExpiry, err := f.view.scan(s, readPageLimits())
	f.notePage(&result, result.size()+len(result.Next), earliestExpiry)
	return result, err
}

// notePage counts a shard's page against the limits of the scan.
func (f *MultiShardScan) notePage(result *Result, resultBytes int, earliestExpiry int64) {
	f.keysLeft -= min(result.Count, f.keysLeft)
	f.pageKeys = min(f.pageKeys, f.keysLeft)
	f.resultBytes += resultBytes
	f.EarliestExpiry = EarlierExpiry(f.EarliestExpiry, earliestExpiry)
}

// Close ends the scan.
func (f *MultiShardScan) Close() error { return f.iter.Close() }
