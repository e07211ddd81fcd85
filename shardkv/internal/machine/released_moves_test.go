package machine

import (
	"fmt"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft"
)

// beginMove begins a move with the given ID, and copies what the source has.
func (rec *recording) beginMove(t *testing.T, source, target *rig, id MigrationID) *migration {
	x := &migration{source: source, target: target, stamp: rec.time, MoveEntry: MoveEntry{Shard: movedShard, ID: id, Generation: 1, Attempt: 1, Peer: otherGroup}}
	x.mustApplyStep(target, t, MoveBeginImport, nil)
	x.mustApplyStep(source, t, MoveBeginExport, nil)
	for !x.copyPage(t, 1<<20) {
	}
	return x
}

// recordVerifications moves a shard with values of all types, decisions and watermarks. Its copy is found to be equal,
// or to differ.
func recordVerifications(t *testing.T, rec *recording) {
	for round := range 4 {
		source, target := rec.newGroup(t, 3), rec.newGroup(t, 0)
		write := func(r *rig) {
			for range 15 {
				rec.apply(t, r, plain(movedShard, rec.typedOps(rec.typedKey())...))
			}
			rec.recordStored(t, source, target)
		}
		id := SessionID{Client: 9, Birth: rec.time}
		if rec.level >= protocol.Level4 {
			rec.apply(t, source, numbered(1, id, 1, 1, incr("n", 1)))
			rec.apply(t, source, numbered(2, id, 2, 1, incr("n", 1)))
			rec.apply(t, source, &CompactSession{ID: id, Watermark: 3})
		}
		s := rec.nextNumber(movedShard)
		rec.apply(t, source, &Decide{Session: s, Verdict: VerdictComparesHold, Participants: []TxnNumber{{Shard: 9, ID: s.ID, Seq: 1}}, Parts: []TxnPart{part(movedShard, incr("n", 1))}})
		write(source)
		x := rec.beginMove(t, source, target, 1)
		rec.apply(t, source, plain(movedShard, Op{Kind: OpClear, Span: Span{Prefix: []byte("a")}}))
		if round >= 2 {
			rec.apply(t, source, &EndSessions{Cutoff: rec.time + 7_200_000})
		}
		write(source)
		x.handOver(t, 1<<20)
		write(target)
		rec.apply(t, target, numbered(movedShard, id, 2, 1, incr("n", 1)))
		if round%2 == 0 {
			rec.recordAnswer(x.applyStep(target, t, MoveDiffers, nil))
		}
		if rec.level >= protocol.Level9 {
			write(target)
			if round < 2 {
				rec.recordAnswer(x.applyStep(target, t, MoveRelease, nil))
				write(target)
			}
		}
		for _, kind := range []MoveKind{MoveDone, MoveVerified, MoveDone} {
			rec.recordAnswer(x.applyStep(target, t, kind, func(c *MoveEntry) { c.PauseMicros = 1500 }))
			rec.recordStored(t, source, target)
		}
		rec.apply(t, source, &MoveEntry{Kind: MoveBeginExport, Shard: 1, ID: 2, Generation: 1, Attempt: 1, Peer: otherGroup})
		rec.recordStored(t, source)
	}
}

// recordLargeClears clears more keys of a moving shard than a move can follow, in several moves in a row.
func recordLargeClears(t *testing.T, rec *recording) {
	source := rec.newGroup(t, 1)
	fill := func(r *rig, keys int) {
		ops := make([]Op, keys)
		for i := range ops {
			ops[i] = put(fmt.Sprint("k", i), "")
		}
		rec.apply(t, r, plain(movedShard, ops...))
	}
	clearKeys := func(r *rig) {
		rec.apply(t, r, plain(movedShard, Op{Kind: OpClear, Span: Span{Prefix: []byte("k")}}))
		rec.apply(t, r, plain(movedShard, get("k0")))
		rec.apply(t, r, plain(movedShard, Op{Kind: OpClear}))
		rec.recordStored(t, r)
	}
	for i, keys := range []int{10_000, 10_001, 10_001, 10_001, 10_001} {
		x := &migration{stamp: rec.time, MoveEntry: MoveEntry{Shard: movedShard, ID: MigrationID(1 + i), Generation: 1, Attempt: 1, Peer: otherGroup}}
		fill(source, keys)
		rec.recordAnswer(x.applyStep(source, t, MoveBeginExport, nil))
		clearKeys(source)
		rec.recordAnswer(x.applyStep(source, t, MoveCancelExport, nil))
	}
	target := rec.newGroup(t, 0)
	x := rec.beginMove(t, source, target, 9)
	x.handOver(t, 1<<20)
	fill(target, 10_001)
	clearKeys(target)
}

// recordRecoveries recovers a group several times, and settles its shards while clients write.
func recordRecoveries(t *testing.T, rec *recording) {
	r := rec.newGroup(t, 2)
	for order := range MigrationID(10) {
		rec.advanceTime()
		r.floor += 3
		for _, lag := range []raft.ReplicaID{3, 0} {
			c := &Settled{Floor: r.floor - lag}
			if rec.level >= protocol.Level8 {
				c.Order = 1 + order
			}
			rec.apply(t, r, rec.write(0))
			rec.apply(t, r, c)
			rec.apply(t, r, &Decide{Shard: 1, Session: rec.nextNumber(1), Verdict: VerdictComparesHold, Parts: []TxnPart{part(0, incr("n", 1)), part(1, incr("n", 1))}})
			rec.recordStored(t, r)
		}
	}
}
