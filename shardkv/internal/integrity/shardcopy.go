package integrity

import (
	"bytes"
	"context"
	"math"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// shardCopy reads the data (copy) of one shard from a view, which is a snapshot of a replica's store. Assess and Checker use
// it to look for missing pages, the records in which a large value is stored beside its key.
type shardCopy struct {
	view   *statestore.View
	shard  shardmap.ShardID
	record machine.ShardRecord
}

// copiesIn returns the copies of a view, in the order in which they are stored.
func copiesIn(view *statestore.View) (copies []shardCopy, err error) {
	err = machine.EachShard(view, func(shard shardmap.ShardID, record machine.ShardRecord) {
		if record.State != machine.ShardAbsent {
			copies = append(copies, shardCopy{view, shard, record})
		}
	})
	return copies, err
}

// storeKey returns the key under which a name is stored.
func (c *shardCopy) storeKey(name []byte) []byte {
	return machine.AppendValueKey(nil, c.shard, c.record.Incarnation, name)
}

// keys returns the range of all keys and pages of the copy.
func (c *shardCopy) keys() statestore.KeyRange {
	return statestore.KeyRange{Lo: c.storeKey(nil), Hi: machine.AppendValueKey(nil, c.shard, c.record.Incarnation+1, nil)}
}

// pagesOf returns the range of the pages of one value.
func (c *shardCopy) pagesOf(owner []byte, id uint64) statestore.KeyRange {
	return statestore.KeyRange{
		Lo: c.storeKey(keyname.Page(owner, id, 0)),
		Hi: append(c.storeKey(keyname.Page(owner, id, math.MaxUint32)), 0),
	}
}

// get returns a key or a page, even if it has expired. The zero value means that there is none.
func (c *shardCopy) get(name []byte) (keyspace.Stored, error) {
	r, _, err := machine.ReadKey(c.view, c.shard, c.record.Incarnation, name)
	return StoredOf(r), err
}

// StoredOf converts a record of the state machine.
func StoredOf(r machine.Record) keyspace.Stored {
	return keyspace.Stored{Version: r.Version, Expires: r.Expires, Kind: keyspace.Kind(r.Type), Body: r.Value}
}

// scan visits the records in a part of the copy until visit returns false. visit must not retain its arguments. next is
// the lowest store key above the visited records.
func (c *shardCopy) scan(ctx context.Context, keys statestore.KeyRange, visit func(name []byte, s keyspace.Stored) (bool, error)) (next []byte, err error) {
	prefixBytes := len(c.storeKey(nil))
	next = bytes.Clone(keys.Lo)
	it := c.view.NewIter(keys.Lo, keys.Hi)
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		if err := ctx.Err(); err != nil {
			return next, err
		}
		r, err := machine.DecodeRecord(it.Value())
		if err != nil {
			return next, err
		}
		next = append(append(next[:0], it.Key()...), 0)
		if wantsMore, err := visit(it.Key()[prefixBytes:], StoredOf(r)); err != nil || !wantsMore {
			return next, err
		}
	}
	return next, it.Error()
}

// walk visits the pages of a collection, each before those that it refers to. The function visit returns the page, and
// ends the walk if it returns false. walk then returns false too.
func walk(ctx context.Context, owner []byte, root keyspace.Stored, visit func(name []byte, kind keyspace.Kind) (keyspace.Stored, bool, error)) (bool, error) {
	var descend func(parent keyspace.Stored, depth int) (bool, error)
	descend = func(parent keyspace.Stored, depth int) (bool, error) {
		if err := ctx.Err(); err != nil || depth > keyspace.LevelsMax {
			return false, err
		}
		for _, ref := range parent.References() {
			page, ok, err := visit(keyname.Page(owner, root.PagesID(), ref.Number), ref.Kind)
			if ok && err == nil {
				ok, err = descend(page, depth+1)
			}
			if !ok || err != nil {
				return false, err
			}
		}
		return true, nil
	}
	return descend(root, 0)
}

// Intersect returns the keys that two ranges share. The range a must have both bounds.
func Intersect(a, b statestore.KeyRange) (shared statestore.KeyRange, exists bool) {
	if bytes.Compare(b.Lo, a.Lo) > 0 {
		a.Lo = b.Lo
	}
	if b.Hi != nil && bytes.Compare(b.Hi, a.Hi) < 0 {
		a.Hi = b.Hi
	}
	return a, bytes.Compare(a.Lo, a.Hi) < 0
}
