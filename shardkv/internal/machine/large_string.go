package machine

import (
	"encoding/binary"
	"math"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/keys/largestring"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// From level 3 on, a large string has pages, as a large collection does. But the state machine knows what is in them,
// see package largestring. So all operations work on large strings too.

const (
	typeLargeString = largestring.Type
	typeStringPage  = 0x22
)

// stringMax is how many bytes a string can have under a key.
func (v *shardView) stringMax(key []byte) int {
	if v.third && keyname.HasPages(key) {
		return limits.StringBytesMax
	}
	return limits.ValueBytesMax
}

// stringHead returns the head of a large string. It returns false if the record is something else.
func (v *shardView) stringHead(r *Record) (h largestring.Head, large bool) {
	if r.Type != typeLargeString || !v.third {
		return largestring.Head{}, false
	}
	return largestring.Decode(r.Value), true
}

// size is the length of the value: of a large string all of it.
func (v *shardView) size(r *Record) int {
	if h, large := v.stringHead(r); large {
		return h.Bytes
	}
	return len(r.Value)
}

// text returns the record with all of its string, if that is a large one. It returns others as they are.
func (v *shardView) text(key []byte, r Record) (Record, error) {
	h, large := v.stringHead(&r)
	if !large {
		return r, nil
	}
	if v.room != nil && !v.room.MayAssemble(v.answered+h.Bytes) {
		return r, NoRoom(h.Bytes)
	}
	r.Type, r.Value = 0, make([]byte, h.Bytes)
	it := v.iter(v.stored(keyname.Page(key, h.ID, 0)), append(v.stored(keyname.Page(key, h.ID, math.MaxUint32)), 0))
	for ok := it.First(); ok; ok = it.Next() {
		page, err := decodeRecord(it.Value())
		if err != nil {
			it.Close()
			return r, err
		}
		v.looked += len(page.Value)
		h.Put(r.Value, keyname.Number(it.Key()), page.Value)
	}
	return r, it.Close()
}

// listed is text for scans and watches, which tell of many keys at once. They leave out a string of more than
// ValueBytesMax, as they do the value of a collection.
func (v *shardView) listed(key []byte, r Record) (Record, error) {
	if v.size(&r) > limits.ValueBytesMax {
		return r, nil
	}
	return v.text(key, r)
}

// ReadString reads a key as ReadKey does, with the string that a watch shows.
func ReadString(view *statestore.View, shard shardmap.ShardID, inc Incarnation, key []byte) (r Record, there bool, err error) {
	r, there, err = ReadKey(view, shard, inc, key)
	if err == nil && there {
		v := shardView{view: snapshotView{view}, shard: shard, inc: inc, third: true}
		r, err = v.listed(key, r)
	}
	return r, there, err
}

// before reads what an operation finds. If the result may have the value, that is all of a large string.
func (x *effects) before(o *Op) (r Record, there bool, err error) {
	r, there, err = x.get(o.Key)
	if err == nil && there && o.answersValue() {
		r, err = x.text(o.Key, r)
	}
	return r, there, err
}

// answerable returns a result, or StatusTooLarge if its value is more than an answer that is recorded can have. If a condition
// was not met, it only leaves the value out, and the type says so.
func answerable(r Result) Result {
	switch {
	case len(r.Value) <= limits.EntryResultBytesMax:
		return r
	case r.Status == StatusConditionFailed:
		r.Type, r.Value = typeLargeString, nil
		return r
	}
	return Result{Status: StatusTooLarge, Existed: r.Existed, Version: r.Version}
}

// appendLarge appends to a large string.
func (x *effects) appendLarge(key []byte, old Record, more []byte) (version uint64, err error) {
	h, _ := x.stringHead(&old)
	at := h.Bytes
	h.Bytes += len(more)
	version, err = x.store(key, Record{Type: typeLargeString, Expires: old.Expires, Value: h.Encode()})
	for s := range h.Spans(at, h.Bytes) {
		name, part := keyname.Page(key, h.ID, s.Page), more[:s.To-s.From]
		var page Record
		if err == nil && s.From > 0 {
			page, _, err = x.get(name)
		}
		if err == nil {
			err = x.storePage(name, page.Value, largestring.Overwrite(page.Value, s.From, part))
		}
		more = more[len(part):]
	}
	return version, err
}

// storeLarge stores a string with pages.
func (x *effects) storeLarge(key []byte, r Record) (version uint64, err error) {
	h, text := largestring.New(x.pagesID(key), len(r.Value)), r.Value
	r.Type, r.Value = typeLargeString, h.Encode()
	version, err = x.store(key, r)
	for s := range h.Spans(0, h.Bytes) {
		if err == nil {
			err = x.storePage(keyname.Page(key, h.ID, s.Page), nil, largestring.Trim(text[:s.To]))
		}
		text = text[s.To:]
	}
	return version, err
}

// storePage stores a page. It need not exist if it has only zeros.
func (x *effects) storePage(name, before, page []byte) (err error) {
	if len(before)+len(page) > 0 {
		_, err = x.store(name, Record{Type: typeStringPage, Value: page})
	}
	return err
}

// pagesID returns an ID that the pages of the key have never had. All replicas come to the same one.
func (x *effects) pagesID(key []byte) uint64 {
	high, _ := digestOf(kindValue, key, binary.BigEndian.AppendUint64(nil, x.held.Writes), binary.BigEndian.AppendUint64(nil, uint64(x.time)))
	return high | 1
}
