package shardkv

import (
	"errors"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// finishFurther answers a scan of several shards. The given answer already has the result of the request's own
// shard. finishFurther continues the scan in the further shards that the request lists.
func (r *read) finishFurther(
	view *statestore.View, groupTime int64, applied raft.Index, answer *machine.Answer, earliestExpiry int64,
) {
	shards := r.furtherShards.Shards
	first, last := shardmap.ShardID(shards[0]), shardmap.ShardID(shards[len(shards)-1])
	scan := machine.NewMultiShardScan(view, groupTime, r.request.Ops[0].Span, &answer.Results[0], r.furtherShards.KeysMax, first, last)
	response := requests.EncodeAnswer(answer, r.call.id)
	r.meterAnswer(response) // Meter before adding other shards, or the first shard would look hot.
	if err := errors.Join(r.scanFurther(view, applied, scan, response), scan.Close()); err != nil {
		r.call.answer(r.group.readFailed(r.shard, err))
		return
	}
	r.group.server.scans.shardsScanned.Add(1 + uint64(response.FurtherDone))
	if !r.waitsForTimeCommit(earliestExpiry) && !r.waitsForTimeCommit(scan.EarliestExpiry) {
		r.reply(response)
	}
}

// scanFurther adds the further shards to a response. It stops before a shard that the group
// does not serve, or in which a transaction has locked a key of the range. The caller's
// next request begins there, and is redirected or waits. It also stops when the response is full.
func (r *read) scanFurther(
	view *statestore.View, applied raft.Index, scan *machine.MultiShardScan, response *flotillav1.Response,
) error {
	for _, id := range r.furtherShards.Shards {
		shard, locked := shardmap.ShardID(id), false
		record, isUnlocked, err := r.shardRecord(view, applied, shard)
		if err == nil && !isUnlocked {
			_, locked, err = r.request.LockedKey(view, shard, record.Incarnation)
		}
		if err != nil || locked || !record.State.Serves() || scan.Full() {
			return err
		}
		result, err := scan.Scan(machine.Copy{Shard: shard, Incarnation: record.Incarnation})
		if err != nil {
			return err
		}
		response.FurtherDone++
		needsOwnCount := r.furtherShards.ByShard && result.Count > 0
		if len(result.Pairs) == 0 && len(result.Next) == 0 && !needsOwnCount {
			response.Results[0].Count += result.Count
			continue
		}
		response.Parts = append(response.Parts, requests.EncodeFurtherResult(id, &result))
	}
	return nil
}
