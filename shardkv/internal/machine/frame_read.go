package machine

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// FrameRead answers a frame of gets from one view. Such a frame holds the small reads of many callers.
type FrameRead struct {
	View *statestore.View
	// Time is the group's time in View.
	Time int64
	// Clock returns the current time by the group's clocks. A get is refused if its key has expired by Clock but not by
	// Time, because the leader must first commit the newer time. Reading the clocks costs as much as reading a key, so
	// Clock is called at most once, and only if a key has an expiry.
	Clock func() int64
	// Shard returns a shard's record in View. hasNoLocks is true if the shard is known to have no locked keys.
	Shard func(shardmap.ShardID) (record ShardRecord, hasNoLocks bool, err error)

	// now caches the result of Clock, or Time if that is later.
	now int64
}

// hasJustExpired reports whether a key has expired by the clocks.
func (r *FrameRead) hasJustExpired(key Record) bool {
	if key.Expires == 0 {
		return false
	}
	if r.now == 0 {
		r.now = max(r.Time, r.Clock())
	}
	return !key.liveAt(r.now)
}

// Answers returns the answers to the commands.
func (r *FrameRead) Answers(commands []byte) ([]byte, error) {
	f := frameMemories.Get().(*frameMemory)
	defer f.release()
	v := shardView{view: snapshotView{r.View}, time: r.Time, atLeastLevel3: true}
	var laneOrder frame.RefusalTracker
	for _, c := range frame.Commands(commands) {
		answerStart := len(f.answers)
		answered := false
		if laneOrder.Allows(c.Head) && !c.IsSkipped() && answerStart < frame.ReadAnswerBytesMax {
			var err error
			answered, err = r.answer(&v, c, f)
			if err != nil {
				return nil, err
			}
		}
		if !answered {
			f.answers = laneOrder.Refuse(c.Head, f.answers[:answerStart])
		}
	}
	return bytes.Clone(f.answers), nil
}

// answer appends a command's answer to f.answers. If it returns false, it may have appended an incomplete answer.
func (r *FrameRead) answer(v *shardView, c frame.Command, f *frameMemory) (bool, error) {
	record, hasNoLocks, err := r.Shard(shardmap.ShardID(c.Shard))
	ops, ok := AppendOps(f.ops[:0], c)
	if err != nil || !ok || !record.State.Serves() {
		return false, err
	}
	v.shard = shardmap.ShardID(c.Shard)
	v.inc = record.Incarnation
	if !hasNoLocks {
		q := Query{Ops: ops}
		if _, locked, err := q.LockedKey(r.View, v.shard, v.inc); locked || err != nil {
			return false, err
		}
	}
	answerStart := len(f.answers)
	f.answers = frame.BeginAnswer(f.answers)
	for i := range ops {
		stored, exists, err := r.View.GetInto(v.storeKey(ops[i].Key), f.stored)
		var keyRecord Record
		if exists {
			f.stored = stored
			keyRecord, err = decodeRecord(stored)
		}
		exists = exists && keyRecord.liveAt(r.Time)
		needsPages := keyRecord.Type == typeLargeString && !ops[i].NoValue && !ops[i].AnyType
		if err != nil {
			return false, err
		}
		if exists && (needsPages || r.hasJustExpired(keyRecord)) {
			return false, nil
		}
		result, _ := v.getResult(&ops[i], keyRecord, exists)
		f.answers = result.appendTo(f.answers)
	}
	frame.EndAnswer(f.answers, answerStart)
	return true, nil
}
