package machine

import (
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// ShardBytes is the size of a shard's keys and values in the store's files.
type ShardBytes struct {
	Shard shardmap.ShardID
	Bytes int64
}

// measuredGroupBytesMin is the data size from which a group's shards are measured individually. In a smaller group they
// are assumed to be equal, because estimates have the granularity of the store's blocks.
const measuredGroupBytesMin = 4 << 20

// EstimateShards returns the size of each served shard, in shard order. otherBytes is the total size of the copies that
// are being imported, or that have moved away and are not compacted yet. It reads only the store's indexes.
func EstimateShards(replica *statestore.Replica, view *statestore.View) (servedShards []ShardBytes, otherBytes int64, err error) {
	totalBytes, err := replica.EstimateBytes([]byte{kindValue}, []byte{kindValue + 1})
	if err != nil {
		return nil, 0, err
	}
	var copies []Copy
	err = EachShard(view, func(shard shardmap.ShardID, record ShardRecord) {
		if record.State.Serves() {
			copies = append(copies, Copy{shard, record.Incarnation})
		}
	})
	otherBytes = totalBytes
	for _, c := range copies {
		bytes := totalBytes / int64(len(copies))
		if totalBytes >= measuredGroupBytesMin && err == nil {
			bytes, err = EstimateCopy(replica, c)
		}
		servedShards = append(servedShards, ShardBytes{c.Shard, bytes})
		otherBytes -= bytes
	}
	return servedShards, max(0, otherBytes), err
}

// EstimateCopy returns the size of a copy's keys and values in the store's files.
func EstimateCopy(replica *statestore.Replica, c Copy) (int64, error) {
	space := appendSpace(nil, kindValue, c.Shard, c.Incarnation)
	return replica.EstimateBytes(space, successor(space))
}

// EstimateBacklog returns how much the target of an export must fetch to catch up with all changes. The record of
// changes has only the names of the keys, so the written values are added. A key that is written often counts each
// time, although the target may fetch it less often.
func EstimateBacklog(replica *statestore.Replica, x *ExportStatus) (int64, error) {
	space := appendSpace(nil, kindTouch, x.Shard, x.Record.Incarnation)
	touchBytes, err := replica.EstimateBytes(space, successor(space))
	return touchBytes + x.Export.writtenBytes, err
}

// These sizes let a reader take a stored key and its record apart without decoding them.
const (
	// SpaceBytes is what AppendValueKey puts before a name.
	SpaceBytes = spaceBytes
	// RecordHeadBytes is what a stored record has besides its value.
	RecordHeadBytes = recordHeadBytes
)

// ReadCostBytes is the number of bytes that take about as long to read as one small key.
const ReadCostBytes = 1 << 10

// ReadCost returns the cost of reading a number of keys with the given total size. The unit is one read of a small key.
func ReadCost(keys, bytes int) int { return keys + bytes/ReadCostBytes }
