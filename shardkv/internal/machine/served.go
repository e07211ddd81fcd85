package machine

import (
	"encoding/binary"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file serves package rebuild, which replays a backup's log outside a cluster and must tell which records have changed.
// A page is a stored part of a large value. A stage holds the pages of a value that is still being restored.

// ServedName extracts the shard and the name from the store key of a key or a page. ok is false for other records, and
// for copies of shards that the group does not serve. The caller sets isRange if storeKey is the start of a range, which
// may have any name.
func (m *Machine) ServedName(storeKey []byte, isRange bool) (shard shardmap.ShardID, name []byte, ok bool) {
	if len(storeKey) < spaceBytes || storeKey[0] != kindValue {
		return 0, nil, false
	}
	shard = shardmap.ShardID(binary.BigEndian.Uint32(storeKey[kindBytes:]))
	name = storeKey[spaceBytes:]
	sh := m.shards[shard]
	if sh == nil || !sh.State.Serves() {
		return 0, nil, false
	}
	if !isRange && keyname.IsAncillary(name) && !keyname.IsPage(name) {
		return 0, nil, false
	}
	var space [spaceBytes]byte
	return shard, name, string(storeKey[:spaceBytes]) == string(appendSpace(space[:0], kindValue, shard, sh.Incarnation))
}

// ReadContent is like ReadKey, but reports the pages of deleted collections and of stages as missing.
func ReadContent(view *statestore.View, shard shardmap.ShardID, inc Incarnation, name []byte) (Record, bool, error) {
	r, exists, err := ReadKey(view, shard, inc, name)
	if !exists || !keyname.IsPage(name) || r.Type == typeReceipt {
		return r, exists, err
	}
	_, deleted, err := view.Get(valueKey(shard, inc, keyname.Remnant(keyname.Owner(name), keyname.PageCollection(name))))
	return r, !deleted && err == nil, err
}

// decodeKind decodes a command if it has the given kind. Otherwise it returns nil, at almost no cost.
func decodeKind(command []byte, kind byte) Command {
	if len(command) < 2 || command[1] != kind {
		return nil
	}
	c, err := DecodeCommand(command, nil)
	if err != nil {
		return nil
	}
	return c
}

// IsThaw reports whether an encoded command undoes a freeze.
func IsThaw(command []byte) bool {
	open, ok := decodeKind(command, commandOpen).(*Open)
	return ok && open.Mode == OpenThawed
}

// EachLoadedKey visits the keys with pages that an encoded Load or Insert command may restore. Earlier commands wrote
// their pages, which become reachable only with this command.
func EachLoadedKey(command []byte, visit func(shard shardmap.ShardID, name []byte)) {
	if load, ok := decodeKind(command, commandLoad).(*Load); ok {
		for _, op := range load.Ops {
			if r := (Record{Type: op.Type, Value: op.Value}); !keyname.IsPage(op.Key) && r.collectionID() != 0 {
				visit(load.Shard, op.Key)
			}
		}
	}
	if insert, ok := decodeKind(command, commandInsert).(*Insert); ok {
		for _, p := range insert.Parts {
			if p.Root != nil && p.Stage != 0 {
				visit(insert.Shard, p.Name)
			}
		}
	}
}

// EachPage visits the pages that a key has, in ascending order. visit must not retain its arguments.
func EachPage(view *statestore.View, shard shardmap.ShardID, inc Incarnation, key []byte, visit func(name []byte, r Record) error) error {
	r, exists, err := ReadKey(view, shard, inc, key)
	if !exists {
		return err
	}
	c := contentsReader{view: view, shard: shard, inc: inc}
	return c.readPages(key, r.collectionID(), visit)
}
