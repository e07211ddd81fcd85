package machine

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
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
	// resultOverheadBytes is the overhead that the budget charges for each result, in addition to its value.
	resultOverheadBytes int
	view
	shard shardmap.ShardID
	inc   Incarnation
	time  int64
	// belowLevel2 is true if the group is at feature level 1, which has no reserved key names.
	belowLevel2 bool
	// atLeastLevel3 is true if the group has at least feature level 3, which splits large strings into pages.
	atLeastLevel3 bool
	// hidesLapsed is true if gets and scans do not find a hash whose fields have all expired. In log entries that needs
	// feature level 7. A read of several groups becomes an entry if it has to lock its keys.
	hidesLapsed bool

	// bytesRead is the total size of the values that were read.
	bytesRead int
	// key is the buffer that storeKey reuses.
	key []byte

	// memoryLimiter decides whether there is memory for a large string before it is read. It may be nil.
	memoryLimiter MemoryLimiter
	// resultBytes is the size of the query's results so far.
	resultBytes int
}

// newReadView returns a copy as reads see it.
func newReadView(view *statestore.View, c Copy, time int64) shardView {
	return shardView{view: snapshotView{view}, shard: c.Shard, inc: c.Incarnation, time: time, atLeastLevel3: true, hidesLapsed: true}
}

// finds reports whether gets and scans find a stored key, and until when they do. 0 means forever.
func (v *shardView) finds(r *Record) (isFound bool, until int64) {
	until = r.Expires
	if v.hidesLapsed {
		until = EndOf(r)
	}
	return until == 0 || until > v.time, until
}

// storeKey returns the store key for a key of the shard. The result is valid until the next call.
func (v *shardView) storeKey(key []byte) []byte {
	v.key = AppendValueKey(slices.Grow(v.key[:0], spaceBytes+len(key)), v.shard, v.inc, key)
	return v.key
}

// get reads a key that is present at the group's time. If the key has expired, it returns false
// with the record, so that the caller sees the expiry.
func (v *shardView) get(key []byte) (r Record, ok bool, err error) {
	return v.decode(v.Get(v.storeKey(key)))
}

// decode converts the results of a store lookup into the results of get.
func (v *shardView) decode(b []byte, ok bool, err error) (Record, bool, error) {
	if err != nil || !ok {
		return Record{}, false, err
	}
	r, err := decodeRecord(b)
	if err != nil {
		return Record{}, false, err
	}
	v.bytesRead += len(r.Value)
	return r, r.liveAt(v.time), nil
}

// pageLimits are the limits of one page of a scan. The page ends at the first limit that is reached. It has at least one
// key, unless the span has none, or the scan examines examinedBytesMax of expired values first.
type pageLimits struct {
	// keysDefault is the number of keys for a scan that asks for none. countMax replaces it and keysMax in a count.
	keysDefault, keysMax, countMax uint64
	bytesMax, examinedBytesMax     int
}

// Limits of one page of a scan in a log entry. They are frozen. Reads have their own, in read_limits.go.
const (
	scanKeysDefault = 1_000
	scanKeysMax     = 10_000
	// countKeysMax can be higher than scanKeysMax, because a count does not return the keys.
	countKeysMax = 50_000
	// scanBytesMax limits the size of the keys and values. The first pair may exceed it.
	scanBytesMax = 1 << 20
	// pageBytesMax is an upper bound on the memory of a page.
	pageBytesMax = limits.ValueBytesMax + limits.KeyBytesMax + 64*scanKeysMax
	// pageReadBytesMax limits the size of the values that are examined, including expired ones.
	pageReadBytesMax = 32 << 20
)

func entryPageLimits() pageLimits {
	return pageLimits{keysDefault: scanKeysDefault, keysMax: scanKeysMax, countMax: countKeysMax, bytesMax: scanBytesMax, examinedBytesMax: pageReadBytesMax}
}

// bounds returns the range of store keys in which the keys of a span are stored.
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

// keys is how many keys a page of the scan may have.
func (l pageLimits) keys(s *Span) uint64 {
	if s.CountOnly {
		return min(cmp.Or(s.Limit, l.countMax), l.countMax)
	}
	return min(cmp.Or(s.Limit, l.keysDefault), l.keysMax)
}

// scan reads one page. earliestExpiry is the earliest expiry among the keys that it counted, 0 if none
// expires.
func (v *shardView) scan(s Span, l pageLimits) (res Result, earliestExpiry int64, err error) {
	p := page{view: v, span: s, limit: l.keys(&s), sizes: l}
	ranges := v.visibleRanges(s)
	first, next := (*statestore.Iter).First, (*statestore.Iter).Next
	if s.Reverse {
		slices.Reverse(ranges)
		first, next = (*statestore.Iter).Last, (*statestore.Iter).Prev
	}
	for _, keyRange := range ranges {
		it := v.iter(keyRange.lo, keyRange.hi)
		for ok := first(it); ok && !p.full; ok = next(it) {
			if err := p.add(it.Key()[spaceBytes:], it.Value()); err != nil {
				it.Close()
				return Result{}, 0, err
			}
		}
		if err := it.Close(); err != nil || p.full {
			v.bytesRead += p.bytesRead
			return p.Result, p.earliestExpiry, err
		}
	}
	v.bytesRead += p.bytesRead
	return p.Result, p.earliestExpiry, nil
}

// page is a page of a scan while it is built.
type page struct {
	view  *shardView
	span  Span
	limit uint64
	// sizes has the limits on bytes. Callers may lower the limit on keys, so that is a field of its own.
	sizes pageLimits

	Result
	// earliestExpiry is the earliest expiry among the page's keys, or 0 if none of them expires.
	earliestExpiry int64
	// bytes is the size of the page's keys and values.
	bytes int
	// bytesRead is the size of all values that were examined.
	bytesRead int
	full      bool
}

// add adds the next key. If the page is full, the key becomes the first key of the next page.
func (p *page) add(key, stored []byte) error {
	r, err := decodeRecord(stored)
	if err != nil {
		return err
	}
	size := len(key)
	isLive, until := p.view.finds(&r)
	if !p.span.KeysOnly {
		size += min(p.view.size(&r), limits.ValueBytesMax)
	}
	exceedsBytes := len(p.Pairs) > 0 && p.bytes+size > p.sizes.bytesMax
	lacksRoom := p.Count == p.limit || exceedsBytes
	if p.bytesRead >= p.sizes.examinedBytesMax || (isLive && lacksRoom) {
		p.Next = append([]byte(nil), key...)
		p.full = true
		return nil
	}
	p.bytesRead += len(r.Value)
	if !isLive {
		return nil
	}
	p.Count++
	p.earliestExpiry = EarlierExpiry(p.earliestExpiry, until)
	if p.span.CountOnly {
		return nil
	}
	pair := Pair{Key: append([]byte(nil), key...), Record: Record{Version: r.Version, Type: r.Type, Expires: r.Expires}}
	if !p.span.KeysOnly {
		loadedRecord, err := p.view.loadForListing(key, r)
		if err != nil {
			return err
		}
		pair.Type = loadedRecord.Type
		pair.Value = append([]byte(nil), loadedRecord.Text()...)
	}
	p.bytes += size
	p.Pairs = append(p.Pairs, pair)
	return nil
}

// holds evaluates a compare on what is stored, so it sees a lapsed hash.
func (v *shardView) holds(c Compare) (bool, error) {
	r, exists, err := v.get(c.Key)
	if err != nil {
		return false, err
	}
	return v.holdsFor(c, r, exists)
}

// holdsFor evaluates a compare. r is used only if exists is true.
func (v *shardView) holdsFor(c Compare, r Record, exists bool) (holds bool, err error) {
	switch c.Target {
	case compareExists:
		return exists, nil
	case compareAbsent:
		return !exists, nil
	case compareVersion:
		return (exists && r.Version == c.Version) || (!exists && c.Version == 0), nil
	case compareContent:
		return exists && bytes.Equal(r.contentDigest(), c.Value), nil
	}
	if exists && v.size(&r) == len(c.Value) {
		r, err = v.loadString(c.Key, r)
	}
	return exists && r.Type == 0 && string(r.Value) == string(c.Value), err
}

// read carries out an operation that does not write.
func (v *shardView) read(o *Op, l pageLimits) (res Result, earliestExpiry int64, err error) {
	if o.Kind == OpScan {
		return v.scan(o.Span, l)
	}
	r, exists, err := v.get(o.Key)
	if err == nil && exists && !o.NoValue && !o.AnyType {
		r, err = v.loadString(o.Key, r)
	}
	if err != nil {
		return Result{}, 0, err
	}
	res, earliestExpiry = v.getResult(o, r, exists)
	return res, earliestExpiry, nil
}

// getResult builds the result of a get. r is used only if exists is true.
func (v *shardView) getResult(o *Op, r Record, exists bool) (res Result, earliestExpiry int64) {
	until := r.Expires
	// Batches and WATCH set AnyType, because they will compare the stored version, even of a lapsed hash.
	if exists && !o.AnyType {
		exists, until = v.finds(&r)
	}
	if !exists {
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
	return res, until
}
