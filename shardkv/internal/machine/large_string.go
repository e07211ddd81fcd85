package machine

import (
	"encoding/binary"
	"math"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// From level 3 on, a large string is split into pages, like a large collection. Unlike with collections, the state
// machine understands these pages (see package largestring), so all string operations work on large strings too.

const (
	typeLargeString = largestring.Type
	typeStringPage  = 0x22
)

// stringMax returns the maximum length of a string that is stored under key.
func (v *shardView) stringMax(key []byte) int {
	if v.atLeastLevel3 && keyname.CanHavePages(key) {
		return limits.StringBytesMax
	}
	return limits.ValueBytesMax
}

// stringHead returns the head of a large string. It returns false if the record is something else.
func (v *shardView) stringHead(r *Record) (h largestring.Head, isLarge bool) {
	if r.Type != typeLargeString || !v.atLeastLevel3 {
		return largestring.Head{}, false
	}
	return largestring.Decode(r.Value), true
}

// size returns the length of the value. For a large string, that includes the data in its pages.
func (v *shardView) size(r *Record) int {
	if h, isLarge := v.stringHead(r); isLarge {
		return h.Bytes
	}
	return len(r.Value)
}

// loadString assembles a large string from its pages, and returns it as an ordinary string record. It returns other
// records unchanged.
func (v *shardView) loadString(key []byte, r Record) (Record, error) {
	h, isLarge := v.stringHead(&r)
	if !isLarge {
		return r, nil
	}
	if v.memoryLimiter != nil && !v.memoryLimiter.MayAssemble(v.resultBytes+h.Bytes) {
		return r, noMemoryError(h.Bytes)
	}
	r.Type = 0
	r.Value = make([]byte, h.Bytes)
	it := v.iter(v.storeKeyOf(keyname.Page(key, h.ID, 0)), append(v.storeKeyOf(keyname.Page(key, h.ID, math.MaxUint32)), 0))
	for ok := it.First(); ok; ok = it.Next() {
		page, err := decodeRecord(it.Value())
		if err != nil {
			it.Close()
			return r, err
		}
		v.bytesRead += len(page.Value)
		h.CopyPage(r.Value, keyname.PageNumber(it.Key()), page.Value)
	}
	return r, it.Close()
}

// loadForListing is loadString for scans and watches, which return many keys at once. It does not load strings of more
// than ValueBytesMax bytes, so their values are omitted like those of collections.
func (v *shardView) loadForListing(key []byte, r Record) (Record, error) {
	if v.size(&r) > limits.ValueBytesMax {
		return r, nil
	}
	return v.loadString(key, r)
}

// ReadString is like ReadKey, but also assembles large strings of up to ValueBytesMax bytes. Watches use it.
func ReadString(view *statestore.View, shard shardmap.ShardID, inc Incarnation, key []byte) (r Record, exists bool, err error) {
	r, exists, err = ReadKey(view, shard, inc, key)
	if err == nil && exists {
		v := shardView{view: snapshotView{view}, shard: shard, inc: inc, atLeastLevel3: true}
		r, err = v.loadForListing(key, r)
	}
	return r, exists, err
}

// readOld reads the current record of the operation's key. It assembles a large string only if the result may include
// the value.
func (x *effects) readOld(o *Op) (r Record, exists bool, err error) {
	r, exists, err = x.find(o.Key)
	if err == nil && exists && o.returnsValue() {
		r, err = x.loadString(o.Key, r)
	}
	return r, exists, err
}

// limitResult replaces a result by StatusTooLarge if its value is too large for a recorded answer. The exception is the
// result of a failed condition. It keeps its status and loses only its value, which the type typeLargeString shows.
func limitResult(r Result) Result {
	switch {
	case len(r.Value) <= limits.EntryResultBytesMax:
		return r
	case r.Status == StatusConditionFailed:
		r.Type = typeLargeString
		r.Value = nil
		return r
	}
	return Result{Status: StatusTooLarge, Existed: r.Existed, Version: r.Version}
}

// appendLarge appends to a large string.
func (x *effects) appendLarge(key []byte, old Record, suffix []byte) (version uint64, err error) {
	h, _ := x.stringHead(&old)
	oldSize := h.Bytes
	h.Bytes += len(suffix)
	version, err = x.store(key, Record{Type: typeLargeString, Expires: old.Expires, Value: h.Encode()})
	for s := range h.PageParts(oldSize, h.Bytes) {
		name := keyname.Page(key, h.ID, s.Page)
		part := suffix[:s.To-s.From]
		var page Record
		if err == nil && s.From > 0 {
			page, _, err = x.get(name)
		}
		if err == nil {
			err = x.storePage(name, page.Value, largestring.Overwrite(page.Value, s.From, part))
		}
		suffix = suffix[len(part):]
	}
	return version, err
}

// storeLarge stores a string with pages.
func (x *effects) storeLarge(key []byte, r Record) (version uint64, err error) {
	h := largestring.New(x.newPagesID(key), len(r.Value))
	rest := r.Value
	r.Type = typeLargeString
	r.Value = h.Encode()
	version, err = x.store(key, r)
	for s := range h.PageParts(0, h.Bytes) {
		if err == nil {
			err = x.storePage(keyname.Page(key, h.ID, s.Page), nil, largestring.Trim(rest[:s.To]))
		}
		rest = rest[s.To:]
	}
	return version, err
}

// storePage stores a page of a large string. A page of zeros is passed as an empty slice, and is stored only if it
// replaces data.
func (x *effects) storePage(name, oldPage, newPage []byte) (err error) {
	if len(oldPage)+len(newPage) > 0 {
		_, err = x.store(name, Record{Type: typeStringPage, Value: newPage})
	}
	return err
}

// newPagesID returns a fresh ID for the pages of key. All replicas compute the same ID.
func (x *effects) newPagesID(key []byte) uint64 {
	high, _ := digestOf(kindValue, key, binary.BigEndian.AppendUint64(nil, x.target.Writes), binary.BigEndian.AppendUint64(nil, uint64(x.time)))
	return high | 1
}
