package machine

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// view is a state that operations read: the current batch, or a snapshot.
type view interface {
	Get(key []byte) (value []byte, ok bool, err error)
	iter(lo, hi []byte) *statestore.Iter
}

// batchView reads through the current batch.
type batchView struct{ *statestore.Batch }

func (v batchView) iter(lo, hi []byte) *statestore.Iter { return v.Iter(lo, hi) }

// snapshotView reads a snapshot.
type snapshotView struct{ *statestore.View }

func (v snapshotView) iter(lo, hi []byte) *statestore.Iter { return v.NewIter(lo, hi) }

// shardView is one shard's copy in a view, at a group time.
type shardView struct {
	resultHead int // what a recorded result takes besides its value; 0 below level 3, where it does not count
	view
	shard shardmap.ShardID
	inc   Incarnation
	time  int64
	first bool // the group is at level 1, where no names are reserved
	third bool // the group has level 3, so strings can be large

	looked int    // bytes of values that were read
	key    []byte // scratch memory

	// room, if not nil, is asked before a large string is read. answered is the size of the results so far.
	room     Room
	answered int
}

// at is where a key is stored. The result is valid until the next call.
func (v *shardView) at(key []byte) []byte {
	v.key = AppendValueKey(slices.Grow(v.key[:0], spaceBytes+len(key)), v.shard, v.inc, key)
	return v.key
}

// get reads a key that is present at the group's time. If the key has expired, it returns false
// with the record, so that the caller sees the expiry.
func (v *shardView) get(key []byte) (r Record, ok bool, err error) { return v.decode(v.Get(v.at(key))) }

// decode is get for what the store has returned.
func (v *shardView) decode(b []byte, ok bool, err error) (Record, bool, error) {
	if err != nil || !ok {
		return Record{}, false, err
	}
	r, err := decodeRecord(b)
	if err != nil {
		return Record{}, false, err
	}
	v.looked += len(r.Value)
	return r, r.liveAt(v.time), nil
}

// Limits of one page of a scan. The page ends at the first limit that is reached. It has at
// least one key if there is one within pageLookMax.
const (
	scanKeysDefault = 1_000
	scanKeysMax     = 10_000
	countKeysMax    = 50_000                                                     // a count returns no keys
	scanBytesMax    = 1 << 20                                                    // of keys and values, unless the first pair is larger
	pageBytesMax    = limits.ValueBytesMax + limits.KeyBytesMax + 64*scanKeysMax // the most memory that a page takes
	pageLookMax     = 32 << 20                                                   // bytes of values that were examined, including expired ones
)

// bounds is the range in which the keys of a span are stored.
func (v *shardView) bounds(s Span) (lo, hi []byte) {
	space := appendSpace(nil, kindValue, v.shard, v.inc)
	lo, hi = space, successor(space)
	if len(s.Prefix) > 0 {
		lo = append(append([]byte(nil), space...), s.Prefix...)
		hi = successor(lo)
	}
	if start := append(append([]byte(nil), space...), s.Start...); string(start) > string(lo) {
		lo = start
	}
	if len(s.End) > 0 {
		if end := append(append([]byte(nil), space...), s.End...); string(end) < string(hi) {
			hi = end
		}
	}
	return lo, hi
}

// pageKeys is how many keys a page of the scan may have.
func (s *Span) pageKeys() uint64 {
	if s.CountOnly {
		return min(cmp.Or(s.Limit, countKeysMax), countKeysMax)
	}
	return min(cmp.Or(s.Limit, scanKeysDefault), scanKeysMax)
}

// scan reads one page. soonest is the earliest expiry among the keys that it counted, 0 if none
// expires.
func (v *shardView) scan(s Span) (res Result, soonest int64, err error) {
	p := page{view: v, span: s, limit: s.pageKeys()}
	for _, keys := range v.shown(s) {
		it := v.iter(keys.lo, keys.hi)
		for ok := it.First(); ok && !p.full; ok = it.Next() {
			if err := p.add(it.Key()[spaceBytes:], it.Value()); err != nil {
				it.Close()
				return Result{}, 0, err
			}
		}
		if err := it.Close(); err != nil || p.full {
			v.looked += p.looked
			return p.Result, p.soonest, err
		}
	}
	v.looked += p.looked
	return p.Result, p.soonest, nil
}

// page is a page of a scan while it is built.
type page struct {
	view  *shardView
	span  Span
	limit uint64

	Result
	soonest int64 // earliest expiry of a key in it, 0 if none expires
	bytes   int   // of its keys and values
	looked  int   // bytes of values examined
	full    bool
}

// add adds the next key. If the page is full, the key becomes the start of the next page.
func (p *page) add(key, stored []byte) error {
	r, err := decodeRecord(stored)
	if err != nil {
		return err
	}
	size := len(key)
	live := r.liveAt(p.view.time)
	if !p.span.KeysOnly {
		size += min(p.view.size(&r), limits.ValueBytesMax)
	}
	if p.looked >= pageLookMax || live && (p.Count == p.limit || len(p.Pairs) > 0 && p.bytes+size > scanBytesMax) {
		p.Next = append([]byte(nil), key...)
		p.full = true
		return nil
	}
	p.looked += len(r.Value)
	if !live {
		return nil
	}
	p.Count++
	if r.Expires != 0 && (p.soonest == 0 || r.Expires < p.soonest) {
		p.soonest = r.Expires
	}
	if p.span.CountOnly {
		return nil
	}
	found := Pair{Key: append([]byte(nil), key...), Record: Record{Version: r.Version, Type: r.Type, Expires: r.Expires}}
	if !p.span.KeysOnly {
		text, err := p.view.listed(key, r)
		if err != nil {
			return err
		}
		found.Type, found.Value = text.Type, append([]byte(nil), text.Text()...)
	}
	p.bytes += size
	p.Pairs = append(p.Pairs, found)
	return nil
}

// holds evaluates a compare.
func (v *shardView) holds(c Compare) (bool, Record, error) {
	r, there, err := v.get(c.Key)
	if err != nil {
		return false, Record{}, err
	}
	switch c.Target {
	case compareExists:
		return there, r, nil
	case compareAbsent:
		return !there, r, nil
	case compareVersion:
		return (there && r.Version == c.Version) || (!there && c.Version == 0), r, nil
	case compareContent:
		return there && bytes.Equal(r.content(), c.Value), r, nil
	}
	if there && v.size(&r) == len(c.Value) {
		r, err = v.text(c.Key, r)
	}
	return there && r.Type == 0 && string(r.Value) == string(c.Value), r, err
}

// read carries out an operation that does not write.
func (v *shardView) read(o *Op) (res Result, soonest int64, err error) {
	if o.Kind == OpScan {
		return v.scan(o.Span)
	}
	r, there, err := v.get(o.Key)
	if err == nil && there && !o.NoValue && !o.AnyType {
		r, err = v.text(o.Key, r)
	}
	if err != nil {
		return Result{}, 0, err
	}
	res, soonest = v.found(o, r, there)
	return res, soonest, nil
}

// found is the result of a get. there says whether r was found.
func (v *shardView) found(o *Op, r Record, there bool) (res Result, soonest int64) {
	if !there {
		return Result{Status: StatusAbsent}, 0
	}
	res = Result{Existed: true, Version: r.Version, Type: r.Type, Expires: r.Expires}
	switch {
	case o.NoValue:
		res.Number = int64(v.size(&r))
	case r.Type != 0 && !o.AnyType:
		res.Status = StatusWrongType
	default:
		res.Value = r.Value
	}
	return res, r.Expires
}
