package machine

import (
	"encoding/binary"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// ServedName returns the shard and the name of a key or a page, from its key in the store. ok is false for other
// records, and for copies of shards that the group does not serve. isRange says that stored is where a range begins.
func (m *Machine) ServedName(stored []byte, isRange bool) (shard shardmap.ShardID, name []byte, ok bool) {
	if len(stored) < spaceBytes || stored[0] != kindValue {
		return 0, nil, false
	}
	shard, name = shardmap.ShardID(binary.BigEndian.Uint32(stored[kindBytes:])), stored[spaceBytes:]
	sh := m.shards[shard]
	if sh == nil || !sh.State.Serves() || !isRange && keyname.Hidden(name) && !keyname.IsPage(name) {
		return 0, nil, false
	}
	var space [spaceBytes]byte
	return shard, name, string(stored[:spaceBytes]) == string(appendSpace(space[:0], kindValue, shard, sh.Incarnation))
}

// ReadContent is ReadKey, but a page of a collection that was deleted is not there.
func ReadContent(view *statestore.View, shard shardmap.ShardID, inc Incarnation, name []byte) (Record, bool, error) {
	r, there, err := ReadKey(view, shard, inc, name)
	if !there || !keyname.IsPage(name) || r.Type == typeReceipt {
		return r, there, err
	}
	_, deleted, err := view.Get(valueKey(shard, inc, keyname.Rest(keyname.Owner(name), keyname.Collection(name))))
	return r, !deleted && err == nil, err
}
