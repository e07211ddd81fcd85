package machine

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// FrameRead answers the gets of a frame from one view.
type FrameRead struct {
	View  *statestore.View
	Time  int64 // of the group, in the view
	Clock int64 // of the group. A key that has expired only by this is refused: its leader has to commit the time first
	// Shard returns a shard's record in the view. free means that it certainly has no locked keys.
	Shard func(shardmap.ShardID) (record ShardRecord, free bool, err error)
}

// Answers returns the answers to the commands.
func (r *FrameRead) Answers(commands []byte) ([]byte, error) {
	f := frameMemories.Get().(*frameMemory)
	defer f.release()
	v := shardView{view: snapshotView{r.View}, time: r.Time, third: true}
	var order frame.Order
	for _, c := range frame.All(commands) {
		from, answered := len(f.answers), false
		if order.Allows(c.Head) && !c.IsSkipped() && from < frame.ReadAnswersMax {
			var err error
			if answered, err = r.answer(&v, c, f); err != nil {
				return nil, err
			}
		}
		if !answered {
			f.answers = order.Refuse(c.Head, f.answers[:from])
		}
	}
	return bytes.Clone(f.answers), nil
}

// answer appends the answer to a command. If it returns false, it may have appended a part of it.
func (r *FrameRead) answer(v *shardView, c frame.Command, f *frameMemory) (bool, error) {
	record, free, err := r.Shard(shardmap.ShardID(c.Shard))
	ops, ok := AppendOps(f.ops[:0], c)
	if err != nil || !ok || !record.State.Serves() {
		return false, err
	}
	v.shard, v.inc = shardmap.ShardID(c.Shard), record.Incarnation
	if !free {
		q := Query{Ops: ops}
		if _, locked, err := q.LockedKey(r.View, v.shard, v.inc); locked || err != nil {
			return false, err
		}
	}
	from := len(f.answers)
	f.answers = frame.BeginAnswer(f.answers)
	for i := range ops {
		stored, there, err := r.View.GetInto(v.at(ops[i].Key), f.stored)
		var found Record
		if there {
			f.stored = stored
			found, err = decodeRecord(stored)
		}
		there = there && found.liveAt(r.Time)
		hasPages := found.Type == typeLargeString && !ops[i].NoValue && !ops[i].AnyType
		if err != nil || there && (hasPages || !found.liveAt(r.Clock)) {
			return false, err
		}
		result, _ := v.found(&ops[i], found, there)
		f.answers = result.appendTo(f.answers)
	}
	frame.EndAnswer(f.answers, from)
	return true, nil
}
