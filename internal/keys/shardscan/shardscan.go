package shardscan

import (
	"errors"
	"maps"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// This file builds the requests that scan many shards, and splits their responses. A run is a list of shards of one group
// that share a request. The response has a page of keys for each shard, or one merged page for all of them.

// runsMin limits a run to 1/runsMin of all shards, so that a large scan has enough requests to keep the nodes busy.
const runsMin = 64

const (
	// mergedShardsMin is the number of shards in a group below which seeking in each costs too little to be avoided.
	mergedShardsMin = 8
	// mergedShardsMax is the number of shards that a node scans for one request.
	mergedShardsMax = 1025
)

// SortByGroup returns the shards in [from, to), sorted by group and then by number.
func SortByGroup(m *shardmap.Map, from, to int) []uint32 {
	shards := make([]uint32, 0, to-from)
	byGroup := make(map[raft.GroupID][]uint32)
	for shard := from; shard < to; shard++ {
		group := m.Shards[shard].Group
		byGroup[group] = append(byGroup[group], uint32(shard))
	}
	for _, group := range slices.Sorted(maps.Keys(byGroup)) {
		shards = append(shards, byGroup[group]...)
	}
	return shards
}

// CutRun splits shards into the longest prefix that may share a request, and the rest. shards must not be empty.
func CutRun(m *shardmap.Map, shards []uint32) (run, rest []uint32) {
	return cut(m, shards, len(m.Shards)/runsMin)
}

// Runs splits shards into runs, as CutRun does.
func Runs(m *shardmap.Map, shards []uint32) (runs [][]uint32) {
	for len(shards) > 0 {
		var run []uint32
		run, shards = CutRun(m, shards)
		runs = append(runs, run)
	}
	return runs
}

// CutGroup is like CutRun, but returns all shards of a group for which one merged page can be requested. If that is not
// worth it, merges is false.
func CutGroup(m *shardmap.Map, shards []uint32) (run, rest []uint32, merges bool) {
	run, rest = cut(m, shards, mergedShardsMax)
	return run, rest, len(run) >= mergedShardsMin
}

// SplitByGroup returns the runs for which CutGroup allows a merged page, and all other shards.
func SplitByGroup(m *shardmap.Map, shards []uint32) (mergedRuns [][]uint32, others []uint32) {
	for len(shards) > 0 {
		run, rest, merges := CutGroup(m, shards)
		if merges {
			mergedRuns = append(mergedRuns, run)
		} else {
			others = append(others, run...)
		}
		shards = rest
	}
	return mergedRuns, others
}

func cut(m *shardmap.Map, shards []uint32, runShardsMax int) (run, rest []uint32) {
	n := 1
	group := m.Shards[shards[0]].Group
	for n < min(len(shards), runShardsMax) && shards[n] > shards[n-1] && m.Shards[shards[n]].Group == group {
		n++
	}
	return shards[:n:n], shards[n:]
}

// FewKeys returns the number of keys in a run up to which a merged page is cheaper than a seek in each shard.
func FewKeys(run []uint32) int { return 2 * len(run) }

// AddMergedRun is like AddRun, and asks for a merged page of up to keysMax keys.
func AddMergedRun(request *flotillav1.Request, run []uint32, merge flotillav1.FurtherShards_Merge, keysMax int) *flotillav1.Request {
	if AddRun(request, run, keysMax).Further != nil {
		request.Further.Merge = merge
	}
	return request
}

// AddRun extends a request that has a single scan to all shards of a run, and returns the request. The node stops once it
// has found keysMax keys. If keysMax is 0, the node uses its own limit.
func AddRun(request *flotillav1.Request, run []uint32, keysMax int) *flotillav1.Request {
	request.Shard = uint64(run[0])
	if len(run) > 1 {
		request.Further = &flotillav1.FurtherShards{Shards: run[1:], Keys: uint32(keysMax)}
	}
	return request
}

// Page is the result of one shard.
type Page struct {
	// Index is the shard's position in the run.
	Index int
	*flotillav1.Result
}

var errMismatch = errors.New("the response does not fit the scan")

// SplitResponse returns the pages of a response in the order of the run, and the number of shards that were scanned. Only the
// first shard is guaranteed to have a page. If the scan counts keys without Scan.ByShard, a page's count need not be that
// of its own shard: only the sum over all pages is meaningful.
// A merged response has one page, with the keys of all scanned shards.
func SplitResponse(run []uint32, r *flotillav1.Response) (pages []Page, scannedShards int, err error) {
	if len(r.GetResults()) != 1 || uint64(r.GetFurtherDone()) >= uint64(len(run)) {
		return nil, 0, errMismatch
	}
	pages = append(make([]Page, 0, 1+len(r.Parts)), Page{0, r.Results[0]})
	scannedShards = 1 + int(r.FurtherDone)
	i := 0
	for _, part := range r.Parts {
		for i++; i < scannedShards && uint64(run[i]) != part.GetShard(); {
			i++
		}
		if i >= scannedShards || len(part.GetResults()) != 1 {
			return nil, 0, errMismatch
		}
		pages = append(pages, Page{i, part.Results[0]})
	}
	return pages, scannedShards, nil
}
