package machine

import (
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// nextNumber returns a session with its next sequence number in the shard, or sometimes with its last one.
func (rec *recording) nextNumber(shard shardmap.ShardID) Session {
	key := sessionKey{shard, rec.session()}
	if rec.seqs[key] == 0 || rec.pick(10) > 0 {
		rec.seqs[key]++
	}
	seq := rec.seqs[key]
	return Session{ID: key.id, Seq: seq, Lowest: seq - min(seq, uint64(rec.pick(12)))}
}

// programBatch reads keys as a leader does, and returns a batch that changes them. It has a basis from level 4 on.
func (rec *recording) programBatch(t *testing.T, r *rig) *ProgramBatch {
	c := &ProgramBatch{Basis: Basis{AppliedIndex: r.index, From: rec.time, Until: math.MaxInt64}}
	for _, shard := range [][]shardmap.ShardID{{0}, {1}, {0, 1}, {0, 1}, {1, 2}}[rec.pick(5)] {
		key := []byte(pickOf(rec, "a", "b"))
		read := rec.read(t, r, shard, key)
		if read.Expires != 0 {
			c.Basis.Until = min(c.Basis.Until, read.Expires)
		}
		c.Parts = append(c.Parts, TxnPart{Shard: shard, Compares: []Compare{VersionIs(key, read.Version)}, Ops: rec.typedOps(key)})
		c.Programs = append(c.Programs, ProgramAnswer{Shard: shard, Session: rec.nextNumber(shard), Compared: rec.pick(4) > 0, Replies: [][]byte{rec.value()}})
	}
	if rec.level < protocol.Level4 {
		c.Basis = Basis{}
	}
	return c
}

// recordPrograms commits Redis programs in each way, while other writes change their keys.
func recordPrograms(t *testing.T, rec *recording) {
	r := rec.newGroup(t, 2)
	for i := range 500 {
		rec.advanceTime()
		batch := rec.programBatch(t, r)
		if rec.pick(4) == 0 {
			rec.advanceTime()
			rec.apply(t, r, rec.write(0))
		}
		var c Command = batch
		switch choice := rec.pick(5); {
		case choice == 0:
			batch.Basis = Basis{}
		case choice == 1:
			shard := batch.Parts[len(batch.Parts)-1].Shard
			c = &Decide{Shard: shard, Session: rec.nextNumber(shard), Verdict: VerdictComparesHold, Parts: batch.Parts, Programs: batch.Programs}
		case choice == 2 && rec.level >= protocol.Level4:
			batch.IsFrameBatch = true
			for j := range batch.Programs {
				p := &batch.Programs[j]
				result := frame.Result{Value: p.Replies[0]}
				answer := frame.EndAnswer(result.Append(frame.BeginAnswer(nil)), 0)
				p.CommandShards = []shardmap.ShardID{batch.Parts[0].Shard, p.Shard}
				p.Replies[0] = slices.Concat(answer, answer)
			}
		}
		for range 1 + rec.pick(2) {
			rec.apply(t, r, c)
		}
		if i%10 == 0 {
			rec.recordStored(t, r)
		}
	}
	rec.recordStored(t, r)
}

// recordSteps applies the steps of transactions in their usual order, with the fields that recordTxns leaves out.
func recordSteps(t *testing.T, rec *recording) {
	r := rec.newGroup(t, 2)
	for range 150 {
		rec.advanceTime()
		parts := rec.parts()
		parts[0].Otherwise = []Op{incr("n", 1)}
		shard := parts[len(parts)-1].Shard
		s := rec.nextNumber(shard)
		number, other := TxnNumber{Shard: shard, ID: s.ID, Seq: s.Seq}, TxnNumber{Shard: 9, ID: s.ID, Seq: s.Seq}
		moment := rec.time + int64(rec.pick(50))
		if rec.pick(3) == 0 {
			rec.apply(t, r, &Decide{Shard: shard, Session: s, Verdict: Verdict(2 + rec.pick(2)), Participants: []TxnNumber{other}, Parts: parts})
			rec.recordStored(t, r)
			rec.apply(t, r, &Forget{Homes: []TxnNumber{number}, Moment: moment})
		} else {
			a := rec.apply(t, r, &Prepare{Shard: shard, Session: s, Home: other, Parts: parts, WantsResults: rec.level >= protocol.Level7})
			verdict := pickOf(rec, VerdictAborted, max(a.Verdict, VerdictAborted))
			rec.apply(t, r, plain(shard, scanAll()))
			rec.apply(t, r, TimeOnly{Moment: moment})
			rec.recordStored(t, r)
			rec.apply(t, r, &Resolve{Number: number, Verdict: verdict})
		}
		rec.recordStored(t, r)
	}
}

// appendFrameCommand appends a command to those of a frame.
func appendFrameCommand(commands []byte, head frame.Head, ops ...frame.Op) []byte {
	start := len(commands)
	head.Kind = frame.Writes
	commands = frame.Begin(commands, head)
	for _, o := range ops {
		commands = o.Append(commands)
	}
	return frame.End(commands, start)
}

// frameOp returns a random operation. Some have options that a frame does not allow.
func (rec *recording) frameOp() frame.Op {
	o := frame.Op{Kind: frame.OpKind(1 + rec.pick(6)), Key: rec.key(), Value: rec.value(), Flags: frame.Flags(rec.pick(16))}
	if rec.pick(2) == 0 {
		o.Condition, o.Version, o.Expected = byte(rec.pick(6)), uint64(rec.pick(3)), rec.value()
		o.TTL, o.ExpireAt, o.By = pickOf[int64](rec, 0, 0, 0, 200, 200, -1), pickOf(rec, 0, 0, rec.time+100), int64(rec.pick(5)-2)
	}
	return o
}

// recordFrames applies random frames, and frames on both sides of each of their limits.
func recordFrames(t *testing.T, rec *recording) {
	r := rec.newGroup(t, 2)
	apply := func(commands []byte) {
		shard := pickOf[shardmap.ShardID](rec, 0, 1)
		key := sessionKey{shard, rec.session()}
		rec.seqs[key]++
		c := &Frame{Shard: shard, Session: Session{ID: key.id, Seq: rec.seqs[key], Lowest: rec.seqs[key] - 1}, Commands: commands}
		for range 1 + rec.pick(2) {
			rec.apply(t, r, c)
		}
		rec.recordStored(t, r)
	}
	rec.apply(t, r, &Frame{Shard: 2, Session: rec.nextNumber(2)})
	for range 300 {
		rec.advanceTime()
		if rec.pick(8) == 0 {
			rec.apply(t, r, plain(0, Op{Kind: OpPut, Key: rec.key(), Type: 1, Value: rec.value()}))
		}
		var commands []byte
		for range 1 + rec.pick(5) {
			head := frame.Head{Shard: pickOf[uint32](rec, 0, 0, 1, 1, 2), HasSameCaller: rec.pick(2) == 0}
			commands = appendFrameCommand(commands, head, []frame.Op{rec.frameOp(), rec.frameOp()}[rec.pick(2):]...)
		}
		apply(commands)
	}
	repeat := func(n int, ops ...frame.Op) []byte {
		return slices.Repeat(appendFrameCommand(nil, frame.Head{}, ops...), n)
	}
	for extra := range 2 {
		apply(repeat(1, slices.Repeat([]frame.Op{{Kind: frame.Incr, Key: []byte("n"), By: 1}}, 16+extra)...))
		rec.apply(t, r, plain(0, put("v", strings.Repeat("v", 16<<10+extra))))
		apply(repeat(20, frame.Op{Kind: frame.Get, Key: []byte("v")}))
	}
	rec.apply(t, r, plain(0, put("v", strings.Repeat("v", 200<<10))))
	apply(repeat(50, frame.Op{Kind: frame.Append, Key: []byte("v"), Value: []byte("v")}))
}

// recordWatermarks compacts sessions, writes below and above their watermarks, and ends them.
func recordWatermarks(t *testing.T, rec *recording) {
	r := rec.newGroup(t, 3)
	for i := range 800 {
		rec.advanceTime()
		// A client numbers its writes to all shards in one series.
		key := sessionKey{id: rec.session()}
		rec.seqs[key]++
		shard, seq := shardmap.ShardID(rec.pick(3)), rec.seqs[key]
		switch rec.pick(10) {
		case 0, 1:
			rec.apply(t, r, &CompactSession{ID: key.id, Watermark: seq})
		case 2:
			rec.apply(t, r, numbered(shard, key.id, 1+uint64(rec.pick(int(seq))), 1, incr("n", 1)))
		case 3:
			rec.apply(t, r, &EndSessions{Cutoff: rec.time})
		default:
			rec.apply(t, r, numbered(shard, key.id, seq, seq, incr("n", 1)))
		}
		if i%5 == 0 {
			rec.recordStored(t, r)
		}
	}
	rec.recordStored(t, r)
}
