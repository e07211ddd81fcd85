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

// finishFurther is like finish, for a scan that continues in further shards. The argument a
// has the result of the first shard.
func (r *read) finishFurther(
	view *statestore.View, time int64, applied raft.Index, a *machine.Answer, soonest int64,
) {
	shards := r.further.Shards
	from, last := shardmap.ShardID(shards[0]), shardmap.ShardID(shards[len(shards)-1])
	scan := machine.NewFurtherScan(view, time, r.request.Ops[0].Span, &a.Results[0], r.further.Keys, from, last)
	w := requests.EncodeAnswer(a, r.call.id)
	r.meterAnswer(w) // Meter before adding other shards, or the first shard would look hot.
	if err := errors.Join(r.scanFurther(view, applied, scan, w), scan.Close()); err != nil {
		r.call.answer(r.group.readFailed(r.shard, err))
		return
	}
	if !r.needsTime(soonest) && !r.needsTime(scan.Soonest) {
		r.reply(w)
	}
}

// scanFurther adds the further shards to a response. It stops before a shard that the group
// does not serve, or in which a transaction has locked a key of the range. The caller's
// next request begins there, and is redirected or waits.
func (r *read) scanFurther(
	view *statestore.View, applied raft.Index, scan *machine.FurtherScan, w *flotillav1.Response,
) error {
	for _, id := range r.further.Shards {
		shard, locked := shardmap.ShardID(id), false
		record, free, err := r.ownership(view, applied, shard)
		if err == nil && !free {
			_, locked, err = r.request.LockedKey(view, shard, record.Incarnation)
		}
		if err != nil || locked || !record.State.Serves() || scan.Full() {
			return err
		}
		found, err := scan.Scan(machine.Copy{Shard: shard, Incarnation: record.Incarnation})
		if err != nil {
			return err
		}
		w.FurtherDone++
		if len(found.Pairs) == 0 && len(found.Next) == 0 {
			w.Results[0].Count += found.Count
			continue
		}
		w.Parts = append(w.Parts, requests.EncodeFurther(id, &found))
	}
	return nil
}
