package machine

import (
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A recovery deletes unreadable keys without a log entry, at the only replica. Whoever follows the group's log or its
// history would miss that, and keep the keys. So the recovery leaves two traces, which tell them to start over.
//
// A value that would lose a page is deleted as a whole, so one bit can cost gigabytes. A program could not tell the
// readable rest from the right value. The deletion cannot wait for the log, because the replica may have halted, and
// because afterwards nothing shows that a string has lost a page.
//
// This needs no feature level. Older releases copy and compare the record of the loss, and never read it. It changes
// only how the backlog is applied (see loss_backlog.go), and the group gets no new member until that is done.

func lossKey() []byte { return []byte{kindLoss} }

// RecordLoss writes to b that some shards lose the deleted ranges of store keys, in the state that the view shows. It
// also skips a version in each of them, so that watches notice that they have missed a change. lastIndex is the end of
// the log at the recovery. The machine must be reloaded afterwards.
func RecordLoss(view *statestore.View, b *statestore.Batch, shards []shardmap.ShardID, deleted []statestore.KeyRange, lastIndex raft.Index) error {
	l, err := readLoss(view)
	if err != nil {
		return err
	}
	if l.index, err = view.Index(); err != nil {
		return err
	}
	if !l.isInBacklog(l.index + 1) {
		// The backlog of the previous loss is applied.
		clear(l.diverged)
	}
	l.backlogEnd = lastIndex
	for _, shard := range shards {
		record, err := ReadShard(view, shard)
		if err != nil {
			return err
		}
		if !record.State.Serves() {
			continue
		}
		answers := appendSpace(nil, kindAnswer, shard, record.Incarnation)
		err = eachAnswer(view, answers, successor(answers), func(_ answerLocation, head answerHead, _ []byte, _ int) {
			record.Writes = max(record.Writes, head.writes)
		})
		if err != nil {
			return err
		}
		record.Writes++
		b.Set(shardKey(shard), record.encode(new(encoder)))
		l.diverge(shard, record.Writes)
	}
	l.save(b)
	return disarmIntents(view, b, deleted)
}

// LossIndex returns the applied index at which a recovery has last deleted keys, or 0. The later entries of the log
// cannot be applied to a state from before that.
func (m *Machine) LossIndex() raft.Index { return m.loss.index }
