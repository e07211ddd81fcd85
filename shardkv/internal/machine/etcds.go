package machine

import (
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
	var prefixes [][]byte
	err := EachShard(view, func(shard shardmap.ShardID, record ShardRecord) {
		if record.State.Serves() {
			prefixes = append(prefixes, valueKey(shard, record.Incarnation, []byte(keyname.EtcdPrefix)))
		}
	})
	cost := 0
	for i := 0; i < len(prefixes) && err == nil; i++ {
		it := view.NewIter(prefixes[i], successor(prefixes[i]))
		for ok := it.First(); ok && err == nil && cost < etcdsCostMax; ok = it.Next() {
			var r Record
			if r, err = decodeRecord(it.Value()); err == nil {
				visit(it.Key()[spaceBytes:], r)
			}
			cost += ReadCost(1, len(r.Value))
		}
		err = errors.Join(err, it.Close())
	}
	return err
}
