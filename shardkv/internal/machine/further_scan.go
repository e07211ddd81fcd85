package machine

import (
	"bytes"
	"cmp"

	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// FurtherScan continues a scan in further shards, in ascending order. It uses one iterator for all of them, so an empty
// shard costs only a key comparison. The size limits of one page apply, roughly, to all results together.
type FurtherScan struct {
	// Soonest is the earliest expiry among the keys found so far, or 0 if none of them expires.
	Soonest int64

	view shardView
	span Span
	// ranges are the name ranges to scan in each shard, without the shard's prefix. A nil hi means the end of the
	// shard.
	ranges []storedRange
	keys   *statestore.Iter
	begun  bool
	// left is the number of keys that may still be returned.
	left  uint64
	bytes int
	// at is a reusable buffer for seek keys.
	at []byte
}

// NewFurtherScan continues the scan that returned first, in the shards [from, last]. keys limits the total number of
// keys, including those in first; 0 means the maximum for a page. The caller must close the scan.
func NewFurtherScan(
	view *statestore.View, time int64, s Span, first *Result, keys uint64, from, last shardmap.ShardID,
) *FurtherScan {
	f := &FurtherScan{view: shardView{view: snapshotView{view}, time: time, fromLevel3: true}, span: s, bytes: first.size()}
	limit := uint64(scanKeysMax)
	if s.CountOnly {
		limit = countKeysMax
	}
	limit = min(cmp.Or(keys, limit), limit)
	f.left = limit - min(first.Count, limit)
	space := appendSpace(nil, kindValue, 0, 0)
	for _, keys := range f.view.visibleRanges(s) {
		hi, within := bytes.CutPrefix(keys.hi, space)
		if !within {
			hi = nil
		}
		f.ranges = append(f.ranges, storedRange{keys.lo[spaceBytes:], hi})
	}
	f.keys = view.NewIter(appendSpace(nil, kindValue, from, 0), appendSpace(nil, kindValue, last+1, 0))
	return f
}

// Full reports whether no further shard may be scanned.
func (f *FurtherScan) Full() bool {
	return f.left == 0 || f.bytes >= scanBytesMax || f.view.bytesRead >= pageReadBytesMax
}

// Scan reads a page of a copy.
func (f *FurtherScan) Scan(of Copy) (Result, error) {
	f.view.shard = of.Shard
	f.view.inc = of.Incarnation
	p := page{view: &f.view, span: f.span, limit: min(f.span.pageKeys(), f.left)}
	for _, names := range f.ranges {
		f.at = AppendValueKey(f.at[:0], of.Shard, of.Incarnation, names.lo)
		if !f.begun || f.keys.Valid() && bytes.Compare(f.keys.Key(), f.at) < 0 {
			f.begun = true
			f.keys.SeekGE(f.at)
		}
		for ; !p.full && f.keys.Valid(); f.keys.Next() {
			name, within := bytes.CutPrefix(f.keys.Key(), f.at[:spaceBytes])
			if !within || names.hi != nil && bytes.Compare(name, names.hi) >= 0 {
				break
			}
			if err := p.add(name, f.keys.Value()); err != nil {
				return Result{}, err
			}
		}
		if err := f.keys.Error(); err != nil {
			return Result{}, err
		}
	}
	f.left -= p.Count
	f.bytes += p.bytes + len(p.Next)
	f.view.bytesRead += p.bytesRead
	if p.soonest != 0 && (f.Soonest == 0 || p.soonest < f.Soonest) {
		f.Soonest = p.soonest
	}
	return p.Result, nil
}

// Close ends the scan.
func (f *FurtherScan) Close() error { return f.keys.Close() }
