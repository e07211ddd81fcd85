package backup

import (
	"strconv"
	"testing"

	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// TestUnsentNamesAreBounded checks that too many unsent key names mark their
// slice as dirty instead of piling up. Other slices must stay clean.
func TestUnsentNamesAreBounded(t *testing.T) {
	s := newStandby(&Target{loader: &loader{shardCount: 2}}, &Mirror{Last: &Record{Shards: 4}})
	clear(s.dirty)
	for i := range 20 {
		s.addNames(map[shardmap.ShardID]map[string]struct{}{3: {strconv.Itoa(i): {}}}, 5)
	}
	if len(s.unsentNames[3]) > 6 || !s.dirty[1] || s.dirty[0] {
		t.Errorf("unsent names %v, dirty slices %v", s.unsentNames, s.dirty)
	}
}
