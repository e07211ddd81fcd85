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

// Next returns the version that results from w, which is either a full map or a change to v. The result shares
// unchanged parts with v.
func (v Version) Next(w *flotillav1.ShardMap) (Version, error) {
	change := w.GetChange()
	if change == nil {
		m, err := Decode(w)
		return Version{Map: m, Digest: w.GetDigest()}, err
	}
	if v.Map == nil || v.Digest == 0 || change.Base != v.Digest || w.ClusterId != v.Map.ClusterID {
		return Version{}, fmt.Errorf("shard map of revision %d is a change of an unknown map", w.Revision)
	}
	m := decode(w)
	isOutOfRange := func(shard uint32) bool { return uint64(shard) >= uint64(len(v.Map.Shards)) }
	if len(change.Shards) != len(m.Shards) || slices.ContainsFunc(change.Shards, isOutOfRange) {
		return Version{}, fmt.Errorf("shard map of revision %d changes shards that do not exist", w.Revision)
	}
	changed := m.Shards
	m.Shards = v.Map.Shards
	if len(changed) > 0 {
		m.Shards = slices.Clone(m.Shards)
	}
	for i, shard := range change.Shards {
		m.Shards[shard] = changed[i]
	}
	m.Groups = groups.apply(v.Map.Groups, m.Groups, change.RemovedGroups)
	m.Nodes = nodes.apply(v.Map.Nodes, m.Nodes, change.RemovedNodes)
	if change.SameUsers {
		m.Access = v.Map.Access
	}
	return Version{Map: m, Digest: w.Digest}, nil
}
