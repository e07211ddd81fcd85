package standby

import (
	"strconv"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/backup"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestUnsentNamesAreBounded checks that too many unsent key names mark their
// slice as dirty instead of piling up. Other slices must stay clean.
func TestUnsentNamesAreBounded(t *testing.T) {
	s := newSyncer(nil, shardmap.Sharding{Shards: 2}, &backup.ReplayedCluster{Last: &backup.Record{Shards: 4}})
	clear(s.dirtySlices)
	for i := range 20 {
		// Shard 3 of the replayed cluster belongs to slice 1.
		s.addNames(map[shardmap.ShardID]map[string]struct{}{3: {strconv.Itoa(i): {}}}, 5 /* limit */)
	}
	if len(s.unsentNames[3]) > 6 || !s.dirtySlices[1] || s.dirtySlices[0] {
		t.Errorf("got the unsent names %v and the dirty slices %v, want at most 6 names, and only slice 1 dirty", s.unsentNames, s.dirtySlices)
	}
}
