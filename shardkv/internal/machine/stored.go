package machine

import (
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file gives access to the records of a copy without a state machine, for copies that no group serves.

// VisitStored visits the keys and pages of a shard's copy that ReadContent would find, in name order. Unlike
// VisitContents, it includes expired records, and pages whose key has not been written yet. visit must not retain its
// arguments.
func VisitStored(view *statestore.View, shard shardmap.ShardID, inc Incarnation, visit func(name []byte, r Record) error) error {
	c := contentsReader{view: view, shard: shard, inc: inc}
	// remnant names the collection of the last page, and isDeleted says whether that remnant exists.
	var remnant string
	var isDeleted bool
	return c.read(nil, nil, func(name []byte, r Record) (err error) {
		if !keyname.IsPage(name) && keyname.IsAncillary(name) {
			return nil
		}
		if !keyname.IsPage(name) || r.Type == typeReceipt {
			return visit(name, r)
		}
		if next := keyname.Remnant(keyname.Owner(name), keyname.PageCollection(name)); string(next) != remnant {
			remnant = string(next)
			_, isDeleted, err = view.Get(valueKey(shard, inc, next))
		}
		if err != nil || isDeleted {
			return err
		}
		return visit(name, r)
	})
}

// SetStored stores a key or a page in a shard's copy. It updates no index and no counter.
func SetStored(b *statestore.Batch, shard shardmap.ShardID, inc Incarnation, name []byte, r Record) {
	b.SetJoined(valueKey(shard, inc, name), r.appendHead(nil), r.Value)
}

// DeleteStored undoes SetStored.
func DeleteStored(b *statestore.Batch, shard shardmap.ShardID, inc Incarnation, name []byte) {
	b.Delete(valueKey(shard, inc, name))
}
