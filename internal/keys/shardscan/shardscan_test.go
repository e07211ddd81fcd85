package shardscan

import (
	"fmt"
	"testing"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

func TestRuns(t *testing.T) {
	m := &shardmap.Map{Shards: make([]shardmap.Assignment, 3*runsMin)}
	for i := range m.Shards {
		m.Shards[i].Group = raft.GroupID(2 + i%2)
	}
	check := func(shards []uint32, want string) {
		t.Helper()
		var runs [][]uint32
		for len(shards) > 0 {
			runs = append(runs, nil)
			runs[len(runs)-1], shards = CutRun(m, shards)
		}
		if got := fmt.Sprint(runs); got != want {
			t.Errorf("the runs are %s, want %s", got, want)
		}
	}
	order := SortByGroup(m, 1, 9)
	check(order, "[[2 4 6] [8] [1 3 5] [7]]")
	m.Shards[1].Group, m.Shards[4].Group = 2, 3
	check(order, "[[2] [4] [6 8] [1] [3 5 7]]")
}

func TestSplitResponse(t *testing.T) {
	for _, test := range []struct {
		// furtherDone is the number of shards that the node has scanned after the first one.
		furtherDone uint32
		// partShards lists the further shards for which the response has a result. The run is always 3, 5, 7, 9.
		partShards []uint64
		// want has the pages' indexes in the run, and then the number of scanned shards. "[] 0" means an error.
		want string
	}{
		{0, nil, "[0] 1"}, {3, []uint64{5, 9}, "[0 1 3] 4"}, {2, []uint64{7}, "[0 2] 3"},
		{4, nil, "[] 0"}, {2, []uint64{9}, "[] 0"}, {3, []uint64{7, 5}, "[] 0"}, {3, []uint64{9, 9}, "[] 0"},
	} {
		r := &flotillav1.Response{Results: []*flotillav1.Result{{}}, FurtherDone: test.furtherDone}
		for _, shard := range test.partShards {
			r.Parts = append(r.Parts, &flotillav1.TxnAnswer{Shard: shard, Results: r.Results})
		}
		pages, scannedShards, err := SplitResponse([]uint32{3, 5, 7, 9}, r)
		var indexes []int
		for _, p := range pages {
			indexes = append(indexes, p.Index)
		}
		if got := fmt.Sprint(indexes, scannedShards); got != test.want || (err != nil) != (scannedShards == 0) {
			t.Errorf("the response %v gives the page indexes and shard count %s and the error %v, want %s", r, got, err, test.want)
		}
	}
}

func TestOnlyLargeGroupsMerge(t *testing.T) {
	m := &shardmap.Map{Shards: make([]shardmap.Assignment, mergedShardsMax+100)}
	for i := range m.Shards {
		m.Shards[i].Group = 2
		if i < mergedShardsMin-1 {
			m.Shards[i].Group = 3
		}
	}
	const want = "[1025 93] 7"
	runs, others := SplitByGroup(m, SortByGroup(m, 0, len(m.Shards)))
	var sizes []int
	for _, run := range runs {
		sizes = append(sizes, len(run))
	}
	if got := fmt.Sprint(sizes, len(others)); got != want {
		t.Errorf("the merged runs and the other shards number %s, want %s", got, want)
	}
}
