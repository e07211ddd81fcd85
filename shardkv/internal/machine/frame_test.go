package machine

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
)

// TestAFrameWritesNoShardThatHasLeft hands a shard off after the leader has accepted a frame for it. Simulations rarely
// hit this window.
func TestAFrameWritesNoShardThatHasLeft(t *testing.T) {
	source, target := newRigWithShards(t, 0, 1), newRigWithShards(t)
	x := &migration{source: source, target: target, stamp: epoch}
	x.MoveEntry = MoveEntry{Shard: movedShard, ID: 1, Generation: 1, Attempt: 1}
	x.mustApplyStep(target, t, MoveBeginImport, nil)
	x.mustApplyStep(source, t, MoveBeginExport, nil)
	x.handOver(t, 1<<20)

	const stayingShard = 1
	c := &Frame{Shard: stayingShard, Session: Session{ID: SessionID{Birth: epoch}, Seq: 1}}
	putOp, shards := frame.Op{Kind: frame.Put, Key: []byte("key")}, []uint32{uint32(movedShard), stayingShard}
	for _, shard := range shards {
		c.Commands = frame.End(putOp.Append(frame.Begin(c.Commands, frame.Head{Kind: frame.Writes, Shard: shard})), len(c.Commands))
	}
	a := source.applyOne(t, epoch, c)
	wantCode(t, a, CodeOK)
	answers := a.Results[0].Value
	for _, shard := range shards {
		results, rest, ok := frame.CutAnswer(answers)
		if ran := len(results) > 0; !ok || ran != (shard == stayingShard) {
			t.Errorf("the command for shard %d has the results %x, want results only in the shard that stays", shard, results)
		}
		answers = rest
	}
}
