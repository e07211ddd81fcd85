package shardkv

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A spread request has operations on keys in any shards of a group. It replaces a frame at
// feature level 3. If it meets a lock or a shard that has moved, it is refused, and the
// caller sends its operations one by one.

// answerSpread answers a spread request from the view.
func (r *read) answerSpread(view *statestore.View, state machine.GroupRecord, applied raft.Index) {
	var space [16]machine.Copy
	copies := space[:0]
	for i, at := range r.spread {
		record, free, err := r.ownership(view, applied, at.Shard)
		locked := false
		if err == nil && !free {
			one := machine.Query{Ops: r.request.Ops[i : i+1]}
			_, locked, err = one.LockedKey(view, at.Shard, record.Incarnation)
		}
		switch {
		case err != nil:
			r.call.answer(r.group.readFailed(at.Shard, err))
			return
		case locked || !record.State.Serves():
			r.foundLocked(nil)
			return
		}
		copies = append(copies, machine.Copy{Shard: at.Shard, Incarnation: record.Incarnation})
	}
	a, soonest, err := r.request.RunIn(view, copies, state.Time)
	if err != nil {
		r.fail(r.shard, err)
		return
	}
	r.finish(a, soonest)
}
