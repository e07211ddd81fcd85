package machine

import (
	"bytes"

	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// ReadFrame answers a frame, which is a batch of small reads (commands) of many callers, from a snapshot of the store. time
// is the group's time, which advances only with log entries, and clock is the present. open locates a shard's data.
//
// A command is refused, and its caller retries it alone, if open returns false, or if it needs a large string that is
// stored in several records (pages). It is also refused if a key has expired by clock but not by time, because the leader
// must first commit the newer time.
func ReadFrame(
	view *statestore.View, commands []byte, time, clock int64, open func(shardmap.ShardID, []Op) (c Copy, ok bool, err error),
) (answers []byte, err error) {
	f := frameMemories.Get().(*frameMemory)
	defer f.release()
	v := newReadView(view, Copy{}, time)
	var laneOrder frame.RefusalTracker
	for _, command := range frame.Commands(commands) {
		answerStart := len(f.answers)
		var gets []Op
		var c Copy
		ok := laneOrder.Allows(command.Head) && !command.IsSkipped() && answerStart < frame.ReadAnswerBytesMax
		if ok {
			gets, ok = AppendOps(f.ops[:0], command)
		}
		if ok {
			c, ok, err = open(shardmap.ShardID(command.Shard), gets)
		}
		if ok {
			v.shard = c.Shard
			v.inc = c.Incarnation
			ok, err = f.answerGets(view, &v, gets, clock)
		}
		if err != nil {
			return nil, err
		}
		if !ok {
			f.answers = laneOrder.Refuse(command.Head, f.answers[:answerStart])
		}
	}
	return bytes.Clone(f.answers), nil
}

// answerGets appends a command's answer to f.answers. If it returns false, it may have appended an incomplete answer.
func (f *frameMemory) answerGets(view *statestore.View, v *shardView, gets []Op, clock int64) (bool, error) {
	answerStart := len(f.answers)
	f.answers = frame.BeginAnswer(f.answers)
	for i := range gets {
		stored, isStored, err := view.GetInto(v.storeKey(gets[i].Key), f.stored)
		if isStored {
			f.stored = stored
		}
		r, exists, err := v.decode(stored, isStored, err)
		result, expiry := v.getResult(&gets[i], r, exists)
		needsPages := exists && r.Type == typeLargeString && !gets[i].NoValue && !gets[i].AnyType
		hasJustExpired := expiry != 0 && expiry <= clock
		if err != nil || needsPages || hasJustExpired {
			return false, err
		}
		f.answers = result.appendTo(f.answers)
	}
	frame.EndAnswer(f.answers, answerStart)
	return true, nil
}
