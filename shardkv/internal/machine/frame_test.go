package machine

import (
	"testing"

	"github.com/flotilla-kv/flotilla/internal/base/frame"
)

// TestAFrameWritesNoShardThatHasLeft: the shard was handed off after the leader had taken the frame. Simulations rarely
// hit that moment.
func TestAFrameWritesNoShardThatHasLeft(t *testing.T) {
	from, to := foldingRig(t, 0, 1), foldingRig(t)
	x := &migration{from: from, to: to, stamp: epoch}
	x.MoveEntry = MoveEntry{Shard: movedShard, ID: 1, Generation: 1, Attempt: 1}
	x.must(to, t, MoveBeginImport, nil)
	x.must(from, t, MoveBeginExport, nil)
	x.handOver(t, 1<<20)

	const staying = 1
	c := &Frame{Shard: staying, Session: Session{ID: SessionID{Birth: epoch}, Seq: 1}}
	set, shards := frame.Op{Kind: frame.Put, Key: []byte("key")}, []uint32{uint32(movedShard), staying}
	for _, shard := range shards {
		c.Commands = frame.End(set.Append(frame.Begin(c.Commands, frame.Head{Kind: frame.Writes, Shard: shard})), len(c.Commands))
	}
	a := from.one(t, epoch, c)
	wantCode(t, a, CodeOK)
	answers := a.Results[0].Value
	for _, shard := range shards {
		results, rest, ok := frame.CutAnswer(answers)
		if ran := len(results) > 0; !ok || ran != (shard == staying) {
			t.Errorf("the command for shard %d has the results %x", shard, results)
		}
		answers = rest
	}
}
