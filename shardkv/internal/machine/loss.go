package machine

import (
	"encoding/binary"

	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A recovery deletes unreadable keys without a log entry, at the only replica. Whoever follows the group's log or its
// history would miss that, and keep the keys. So the recovery leaves two traces, which tell them to start over.
//
// This needs no feature level. Older releases copy and compare the record of the loss, and never read it.

func lossKey() []byte { return []byte{kindLoss} }

// RecordLoss writes to b that some shards lose keys in the state that the view shows. It also skips a version in each
// of them, so that watches notice that they have missed a change. The machine must be reloaded afterwards.
func RecordLoss(view *statestore.View, b *statestore.Batch, shards []shardmap.ShardID) error {
	index, err := view.Index()
	if err != nil {
		return err
	}
	b.Set(lossKey(), binary.AppendUvarint(nil, uint64(index)))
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
	}
	return nil
}

// restoreLoss reads what RecordLoss has written.
func (m *Machine) restoreLoss(view *statestore.View) error {
	stored, _, err := view.Get(lossKey())
	index, _ := binary.Uvarint(stored)
	m.lossIndex = raft.Index(index)
	return err
}

// LossIndex returns the applied index at which a recovery has last deleted keys, or 0. The later entries of the log
// cannot be applied to a state from before that.
func (m *Machine) LossIndex() raft.Index { return m.lossIndex }
