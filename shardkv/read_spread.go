package shardkv

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A spread request has operations on keys in any shards of a group. Clients use it at feature level 3,
// which does not have frames (requests with commands of many callers) yet. If a key is locked or a shard
// has moved, the request is refused, and the caller sends its operations one by one.

// answerSpread answers a spread request from the view.
func (r *read) answerSpread(view *statestore.View, state machine.GroupRecord, applied raft.Index) {
	var buf [16]machine.Copy
	copies := buf[:0]
	for i, position := range r.spread {
		record, isUnlocked, err := r.shardRecord(view, applied, position.Shard)
		locked := false
		if err == nil && !isUnlocked {
			query := machine.Query{Ops: r.request.Ops[i : i+1]}
			_, locked, err = query.LockedKey(view, position.Shard, record.Incarnation)
		}
		switch {
		case err != nil:
			r.call.answer(r.group.readFailed(position.Shard, err))
			return
		case locked || !record.State.Serves():
			r.reportLockedKey(nil)
			return
		}
		copies = append(copies, machine.Copy{Shard: position.Shard, Incarnation: record.Incarnation})
	}
	a, earliestExpiry, err := r.request.RunIn(view, copies, state.Time)
	if err != nil {
		r.fail(r.shard, err)
		return
	}
	r.finish(a, earliestExpiry)
}
