package machine

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// These functions read a group's state from a view.

// ReadGroup reads the group's own record.
func ReadGroup(view *statestore.View) (GroupRecord, error) {
	b, ok, err := view.Get(groupKey())
	if err != nil || !ok {
		return GroupRecord{}, err
	}
	return decodeGroupRecord(b)
}

// ReadShard reads a shard's record. It is zero if the group does not know the shard.
func ReadShard(view *statestore.View, shard shardmap.ShardID) (ShardRecord, error) {
	b, ok, err := view.Get(shardKey(shard))
	if err != nil || !ok {
		return ShardRecord{}, err
	}
	return decodeShardRecord(b)
}

// ReadImport reads the record of a shard's import, nil if there is none.
func ReadImport(view *statestore.View, shard shardmap.ShardID) (*Import, error) {
	b, ok, err := view.Get(importKey(shard))
	if err != nil || !ok {
		return nil, err
	}
	return decodeImport(b)
}

// ShardWrites reads how many writes each shard has had.
func ShardWrites(view *statestore.View) (map[shardmap.ShardID]uint64, error) {
	writes := make(map[shardmap.ShardID]uint64)
	incs := make(map[shardmap.ShardID]Incarnation)
	err := EachShard(view, func(shard shardmap.ShardID, record ShardRecord) {
		writes[shard] = record.Writes
		incs[shard] = record.Incarnation
	})
	if err != nil {
		return nil, err
	}
	return writes, eachAnswer(view, []byte{kindAnswer}, []byte{kindAnswer + 1}, func(p answerLocation, head answerHead, _ []byte, _ int) {
		if p.inc == incs[p.shard] {
			writes[p.shard] = max(writes[p.shard], head.writes)
		}
	})
}

// Size is how much a shard has stored.
type Size struct {
	// Keys is the number of keys in each database.
	Keys [keyname.DatabaseCount]int64
	// Records counts both keys and the pages of large collections.
	Records int64
	// Bytes is the total size of the records' names and values.
	Bytes int64
}

// Measure reads a shard's whole copy and returns its size. That includes expired keys that are not removed yet.
func Measure(view *statestore.View, shard shardmap.ShardID, inc Incarnation) (size Size, err error) {
	space := appendSpace(nil, kindValue, shard, inc)
	it := view.NewIter(space, successor(space))
	for ok := it.First(); ok; ok = it.Next() {
		name := it.Key()[spaceBytes:]
		if db, _ := keyname.Split(name); !keyname.IsHidden(name) {
			size.Keys[db]++
		}
		size.Records++
		size.Bytes += int64(len(name) + len(it.Value()) - recordHeadBytes)
	}
	return size, it.Close()
}

// ReadKey reads a key of a shard's copy, expired or not. The value is valid until the view is
// closed.
func ReadKey(view *statestore.View, shard shardmap.ShardID, inc Incarnation, key []byte) (r Record, exists bool, err error) {
	b, exists, err := view.Get(valueKey(shard, inc, key))
	if err != nil || !exists {
		return Record{}, false, err
	}
	r, err = decodeRecord(b)
	return r, err == nil, err
}

// EachKey visits the keys of a shard's copy that are live at the given group time. If key is empty, it visits all keys
// with the prefix, and otherwise only that key. Large strings are assembled as in ReadString. visit may retain its
// arguments.
func EachKey(view *statestore.View, shard shardmap.ShardID, inc Incarnation, time int64, key, prefix []byte, visit func(key []byte, r Record) error) error {
	v := shardView{view: snapshotView{view}, shard: shard, inc: inc, atLeastLevel3: true}
	ranges := v.visibleRanges(Span{Prefix: prefix})
	if len(key) > 0 {
		lo := valueKey(shard, inc, key)
		ranges = []storedRange{{lo, append(slices.Clone(lo), 0)}}
	}
	for _, keyRange := range ranges {
		if err := eachKeyIn(view, keyRange, time, func(key []byte, r Record) error {
			r, err := v.loadForListing(key, r)
			if err != nil {
				return err
			}
			return visit(key, r)
		}); err != nil {
			return err
		}
	}
	return nil
}

func eachKeyIn(view *statestore.View, keyRange storedRange, time int64, visit func(key []byte, r Record) error) (err error) {
	it := view.NewIter(keyRange.lo, keyRange.hi)
	for ok := it.First(); ok && err == nil; ok = it.Next() {
		var r Record
		r, err = decodeRecord(it.Value())
		if err == nil && r.liveAt(time) {
			r.Value = slices.Clone(r.Value)
			err = visit(slices.Clone(it.Key()[spaceBytes:]), r)
		}
	}
	if closeErr := it.Close(); err == nil {
		err = closeErr
	}
	return err
}
