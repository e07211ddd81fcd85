package shardctrler

import (
	"slices"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestSumKeys(t *testing.T) {
	type report = flotillav1.NodeReport
	m := &shardmap.Map{Shards: []shardmap.Assignment{{Group: 2}, {Group: 2}, {Group: 3}, {Group: 3}}}
	// keysReport reports a group, with its number of keys in each database.
	keysReport := func(id uint64, keys ...int64) *report {
		return &report{Keys: &flotillav1.KeyCounts{Groups: []*flotillav1.GroupKeys{{Group: id, Databases: keys}}}}
	}
	for name, test := range map[string]struct {
		reports []*report
		// want holds the numbers of keys in the databases 0 and 1.
		want []int64
	}{
		"no answer":          {nil, nil},
		"no keys":            {[]*report{keysReport(2), keysReport(3)}, []int64{0, 0}},
		"all groups":         {[]*report{keysReport(2, 3), keysReport(3, 5, 1)}, []int64{8, 1}},
		"a group is missing": {[]*report{keysReport(3, 5, 1)}, []int64{10, 2}},
		"two leaders":        {[]*report{keysReport(2, 3), keysReport(2, 3), keysReport(3, 5)}, []int64{8, 0}},
		"too many databases": {[]*report{keysReport(2, make([]int64, 99)...)}, []int64{0, 0}},
	} {
		if got := sumKeys(m, test.reports, (*flotillav1.GroupKeys).GetDatabases); !slices.Equal(got[:min(len(got), 2)], test.want) {
			t.Errorf("%s: %v, want %v", name, got, test.want)
		}
	}
}
