package machine

import (
	"bytes"
	"errors"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// etcdsCostMax limits the ReadCost of EachEtcd, because ordinary keys can have the prefix of virtual etcds too. It is
// enough for more than ten thousand etcds in one group.
const etcdsCostMax = 128 << 10

// EachEtcd visits the records of the served shards whose keys begin like that of a virtual etcd. The arguments of visit
// are valid only during the call.
func EachEtcd(view *statestore.View, visit func(key []byte, r Record)) error {
	var served []Copy
	err := EachShard(view, func(shard shardmap.ShardID, record ShardRecord) {
		if record.State.Serves() {
			served = append(served, Copy{Shard: shard, Incarnation: record.Incarnation})
		}
	})
	// A group may have thousands of shards, so they share an iterator. Most seeks end at another key, whose value must not
	// be read.
	it := view.NewKeyIter([]byte{kindValue}, []byte{kindValue + 1})
	var prefix []byte
	cost := 0
	for i := 0; i < len(served) && err == nil; i++ {
		prefix = AppendValueKey(prefix[:0], served[i].Shard, served[i].Incarnation, []byte(keyname.EtcdPrefix))
		if i == 0 || (it.Valid() && bytes.Compare(it.Key(), prefix) < 0) {
			it.SeekGE(prefix)
		}
		for ; err == nil && cost < etcdsCostMax && it.Valid() && bytes.HasPrefix(it.Key(), prefix); it.Next() {
			var r Record
			if r, err = recordAt(view, it.Key()); err == nil {
				visit(it.Key()[spaceBytes:], r)
			}
			cost += ReadCost(1, len(r.Value))
		}
	}
	return errors.Join(err, it.Close())
}

// recordAt reads the record under a store key that exists.
func recordAt(view *statestore.View, storeKey []byte) (Record, error) {
	stored, _, err := view.Get(storeKey)
	if err != nil {
		return Record{}, err
	}
	return decodeRecord(stored)
}
