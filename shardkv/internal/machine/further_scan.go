package machine

import (
	"bytes"
	"cmp"

	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// FurtherScan repeats a scan in further shards, in ascending order. They share one iterator, so a shard without keys
// costs a comparison. All pages together are about as large as one page may be.
type FurtherScan struct {
	Soonest int64 // the earliest expiry among the keys that it has counted, 0 if none expires

	view   shardView
	span   Span
	ranges []storedRange // of names; hi is nil for the end of the shard
	keys   *statestore.Iter
	begun  bool
	left   uint64 // keys
	bytes  int
	at     []byte // scratch memory
}

// NewFurtherScan goes on from the result of a scan, in shards up to last. It ends when all results together have so
// many keys; 0 means as many as a page may have. It must be closed.
func NewFurtherScan(
	view *statestore.View, time int64, s Span, first *Result, keys uint64, from, last shardmap.ShardID,
) *FurtherScan {
	f := &FurtherScan{view: shardView{view: snapshotView{view}, time: time, third: true}, span: s, bytes: first.size()}
	most := uint64(scanKeysMax)
	if s.CountOnly {
		most = countKeysMax
	}
	most = min(cmp.Or(keys, most), most)
	f.left = most - min(first.Count, most)
	space := appendSpace(nil, kindValue, 0, 0)
	for _, keys := range f.view.shown(s) {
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
	return f.left == 0 || f.bytes >= scanBytesMax || f.view.looked >= pageLookMax
}

// Scan reads a page of a copy.
func (f *FurtherScan) Scan(of Copy) (Result, error) {
	f.view.shard, f.view.inc = of.Shard, of.Incarnation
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
	f.left, f.bytes, f.view.looked = f.left-p.Count, f.bytes+p.bytes+len(p.Next), f.view.looked+p.looked
	if p.soonest != 0 && (f.Soonest == 0 || p.soonest < f.Soonest) {
		f.Soonest = p.soonest
	}
	return p.Result, nil
}

// Close ends the scan.
func (f *FurtherScan) Close() error { return f.keys.Close() }
