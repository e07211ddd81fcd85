package inspectcmd

import (
	"strings"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
)

// TestStatusShowsLastBackup checks that status shows the last backup even if a group was added since.
func TestStatusShowsLastBackup(t *testing.T) {
	const line = "last backup: 2026-12-21T13:56:01Z\n"
	for want, groups := range map[bool][]*flotillav1.GroupStatus{
		true:  {{Id: 2, BackedUp: 1797861361677}, {Id: 3}},
		false: {{Id: 2}},
	} {
		var out strings.Builder
		if err := printStatus(&out, &flotillav1.ClusterStatus{Groups: groups}); err != nil || strings.Contains(out.String(), line) != want {
			t.Errorf("printStatus returns %v and prints\n%s\nwant the last backup to be shown: %v", err, out.String(), want)
		}
	}
}

func TestStatusShowsAStalledStore(t *testing.T) {
	vitals := &flotillav1.Vitals{
		Store:  &flotillav1.StoreVitals{DebtBytes: 2 << 30, KeyCacheHits: 1, BlockCacheHits: 1, BlockCacheMisses: 1},
		Recent: &flotillav1.RecentCounts{StoreStalledMs: 3000},
	}
	var out strings.Builder
	err := printStatus(&out, &flotillav1.ClusterStatus{Nodes: []*flotillav1.NodeStatus{{Node: &flotillav1.Node{Id: 1, Name: "n1"}, Vitals: vitals}}})
	const want = "writes have stalled for 3s in the last 5 min (compaction debt 2.0 GiB, cache hits 100% of keys and 50% of blocks)"
	if err != nil || !strings.Contains(out.String(), want) {
		t.Errorf("got %v and %s, want %q", err, &out, want)
	}
}
