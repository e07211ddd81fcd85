package mapcodec

import (
	"fmt"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Version is a map with its digest. The zero value stands for no map.
type Version struct {
	Map *shardmap.Map
	// Digest is 0 if the sender did not provide one.
	Digest uint64
}

// Apply returns the version that results from the message, which is either a full map or a change to v. The result
// shares unchanged parts with v.
func (v Version) Apply(message *flotillav1.ShardMap) (Version, error) {
	change := message.GetChange()
	if change == nil {
		m, err := Decode(message)
		return Version{Map: m, Digest: message.GetDigest()}, err
	}
	if v.Map == nil || v.Digest == 0 || change.Base != v.Digest || message.ClusterId != v.Map.ClusterID {
		return Version{}, fmt.Errorf("shard map of revision %d is a change of an unknown map", message.Revision)
	}
	m := decode(message)
	isOutOfRange := func(shard uint32) bool { return uint64(shard) >= uint64(len(v.Map.Shards)) }
	if len(change.Shards) != len(m.Shards) || slices.ContainsFunc(change.Shards, isOutOfRange) {
		return Version{}, fmt.Errorf("shard map of revision %d changes shards that do not exist", message.Revision)
	}
	if m.Hash != v.Map.Hash {
		return Version{}, fmt.Errorf("shard map of revision %d changes the hash", message.Revision)
	}
	changedShards := m.Shards
	m.Shards = v.Map.Shards
	if len(changedShards) > 0 {
		m.Shards = slices.Clone(m.Shards)
	}
	for i, shard := range change.Shards {
		m.Shards[shard] = changedShards[i]
	}
	m.Groups = groupDiffer.apply(v.Map.Groups, m.Groups, change.RemovedGroups)
	m.Nodes = nodeDiffer.apply(v.Map.Nodes, m.Nodes, change.RemovedNodes)
	if change.SameUsers {
		m.Access = v.Map.Access
	}
	return Version{Map: m, Digest: message.Digest}, nil
}
