package machine

import (
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// ShardBytes is what the keys and values of a shard take in the store's files.
type ShardBytes struct {
	Shard shardmap.ShardID
	Bytes int64
}

// shardsMeasuredFrom is the size of a group's keys and values below which all its shards count as equal. An
// estimate is no finer than the store's blocks.
const shardsMeasuredFrom = 4 << 20

// EstimateShards returns the size of each served shard in ascending order, and the bytes of other copies: those
// that arrive, and those that have left and are not compacted yet. It reads only the store's indexes.
func EstimateShards(replica *statestore.Replica, view *statestore.View) (served []ShardBytes, others int64, err error) {
	all, err := replica.EstimateBytes([]byte{kindValue}, []byte{kindValue + 1})
	if err != nil {
		return nil, 0, err
	}
	var copies []Copy
	err = EachShard(view, func(shard shardmap.ShardID, record ShardRecord) {
		if record.State.Serves() {
			copies = append(copies, Copy{shard, record.Incarnation})
		}
	})
	others = all
	for _, c := range copies {
		bytes := all / int64(len(copies))
		if all >= shardsMeasuredFrom && err == nil {
			bytes, err = EstimateCopy(replica, c)
		}
		served, others = append(served, ShardBytes{c.Shard, bytes}), others-bytes
	}
	return served, max(0, others), err
}

// EstimateCopy returns what the keys and values of a shard's copy take in the store's files.
func EstimateCopy(replica *statestore.Replica, c Copy) (int64, error) {
	space := appendSpace(nil, kindValue, c.Shard, c.Incarnation)
	return replica.EstimateBytes(space, successor(space))
}

// ReadCostBytes take about as long to read as one small key.
const ReadCostBytes = 1 << 10

// ReadCost is how many small keys can be read in the time that keys with so many bytes take.
func ReadCost(keys, bytes int) int { return keys + bytes/ReadCostBytes }
