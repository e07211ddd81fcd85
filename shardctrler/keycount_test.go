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
	// Nodes of release 0.3.0 report the keys of each shard instead. keys is the total, or -1 if it is unknown, and others
	// holds the numbers for the databases from 1 on.
	shardReport := func(group, shard uint64, keys int64, others ...int64) *report {
		return &report{Shards: []*flotillav1.ShardStatus{{Group: group, Shard: shard, Keys: keys, Others: others}}}
	}
	for name, test := range map[string]struct {
		reports []*report
		// want holds the numbers of keys in the databases 0 and 1.
		want []int64
	}{
		"no answer":                {nil, nil},
		"no count":                 {[]*report{shardReport(2, 0, -1)}, nil},
		"no keys":                  {[]*report{keysReport(2), keysReport(3)}, []int64{0, 0}},
		"all groups":               {[]*report{keysReport(2, 3), keysReport(3, 5, 1)}, []int64{8, 1}},
		"a group is missing":       {[]*report{keysReport(3, 5, 1)}, []int64{10, 2}},
		"two leaders":              {[]*report{shardReport(2, 0, 1), keysReport(2, 3), keysReport(2, 3), keysReport(3, 5)}, []int64{8, 0}},
		"an old node":              {[]*report{keysReport(2, 3), shardReport(3, 2, 4, 1), shardReport(3, 3, 2)}, []int64{8, 1}},
		"copies that do not count": {[]*report{keysReport(2, 3), shardReport(3, 0, 9), shardReport(3, 4, 9)}, []int64{6, 0}},
		"too many databases":       {[]*report{keysReport(2, make([]int64, 99)...)}, []int64{0, 0}},
	} {
		if got := sumKeys(m, test.reports); !slices.Equal(got[:min(len(got), 2)], test.want) {
			t.Errorf("%s: %v, want %v", name, got, test.want)
		}
	}
}
