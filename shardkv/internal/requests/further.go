package requests

import (
	"errors"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// FurtherShardsMax limits the further shards that one request scans. The caller asks again for the others.
const FurtherShardsMax = 1024

// FurtherShards lists the additional shards in which a request's scan is repeated.
type FurtherShards struct {
	// Shards is sorted, and all its elements are above the request's shard.
	Shards []uint32
	// KeysMax limits the total number of keys in all results. 0 means the default.
	KeysMax uint64
	// ByShard is true if each shard with keys must get a result of its own, even if that is only a count.
	ByShard bool
	// Merge says when one page for all shards is wanted. KeysMax then limits that page.
	Merge flotillav1.FurtherShards_Merge
}

// decodeFurther returns nil if the request names no further shards. The result shares no memory with q.
func decodeFurther(q *flotillav1.Request, shardCount int) (*FurtherShards, error) {
	shards := q.GetFurther().GetShards()
	if len(shards) == 0 {
		return nil, nil
	}
	isSingleOp := q.Txn == nil && q.Outcome == nil && !q.Spread && len(q.Ops) == 1 && len(q.Compares)+len(q.Otherwise) == 0
	if !isSingleOp || q.Ops[0].GetScan() == nil {
		return nil, errors.New("only a request that is a single scan may have further shards")
	}
	previous := q.Shard
	for _, shard := range shards {
		if uint64(shard) <= previous || uint64(shard) >= uint64(shardCount) {
			return nil, errors.New("further shards must exist, and follow the request's shard in ascending order")
		}
		previous = uint64(shard)
	}
	merge, byShard := MergeOf(q), q.Ops[0].GetScan().ByShard
	if byShard && merge == flotillav1.FurtherShards_MERGE_FIRST_KEYS {
		return nil, errors.New("a count by shard cannot ask for the first keys of all shards")
	}
	return &FurtherShards{
		Shards:  slices.Clone(shards[:min(len(shards), FurtherShardsMax)]),
		KeysMax: uint64(q.Further.Keys),
		ByShard: byShard,
		Merge:   merge,
	}, nil
}

// MergeOf returns the kind of merged page that a request asks for. It ignores kinds of later releases, because a node may
// always decline.
func MergeOf(q *flotillav1.Request) flotillav1.FurtherShards_Merge {
	switch merge := q.GetFurther().GetMerge(); merge {
	case flotillav1.FurtherShards_MERGE_FIRST_KEYS, flotillav1.FurtherShards_MERGE_IF_ALL_FIT:
		if len(q.Further.Shards) > 0 && !PredecessorFilterOf(q).IsActive() {
			return merge
		}
	}
	return flotillav1.FurtherShards_MERGE_NEVER
}

// EncodeFurtherResult returns the result of a further shard as a part of a response.
func EncodeFurtherResult(shard uint32, result *machine.Result) *flotillav1.TxnAnswer {
	// Allocate the part and its result together, with room for the keys of a small shard.
	memory := new(struct {
		part    flotillav1.TxnAnswer
		results [1]*flotillav1.Result
		result  flotillav1.Result
		pairs   [8]*flotillav1.KeyValue
	})
	memory.result.Pairs = memory.pairs[:0]
	encodeResult(result, &memory.result)
	memory.results[0] = &memory.result
	memory.part.Shard = uint64(shard)
	memory.part.Results = memory.results[:]
	return &memory.part
}
