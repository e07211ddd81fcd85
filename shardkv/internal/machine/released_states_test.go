package machine

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// recordRareStates applies each of rareCommands in each of rareStates. Random histories seldom get there, and most of
// these commands are refused.
func recordRareStates(t *testing.T, rec *recording) {
	for _, state := range rareStates(t, rec) {
		for _, c := range rareCommands() {
			rec.time = epoch
			r := state()
			rec.apply(t, r, c)
			rec.recordStored(t, r)
		}
	}
}

// rareStates returns functions that each build a group in one state.
func rareStates(t *testing.T, rec *recording) (states []func() *rig) {
	after := func(commands ...Command) func() *rig {
		return func() *rig {
			r := rec.newGroup(t, 2)
			for _, c := range commands {
				rec.apply(t, r, c)
			}
			return r
		}
	}
	lock := &Prepare{Shard: 1, Session: rareSession(2), Home: TxnNumber{Shard: 9, Seq: 1}, Parts: []TxnPart{part(0, put("k", "v")), part(1, put("k", "v"))}}
	closeForImport := &Close{Name: "one", Reason: ForImport, Until: epoch}
	failedPut := &Write{Session: rareSession(1), Ops: []Op{rareConditionalPut()}}
	largePut := plain(0, put("k", strings.Repeat("v", 2000)))
	states = append(states,
		after(), after(lock), after(largePut, failedPut), after(largePut, failedPut, plain(0, put("k", "expected"))),
		after(&Close{Name: "one"}), after(&Close{Name: "one", Reason: ForFollow, Until: epoch}), after(&Close{Name: "freeze", Reason: ForFreeze}),
		after(closeForImport), after(closeForImport, &Hold{Name: "one", Until: epoch}, lock),
		after(lock, &MoveEntry{Kind: MoveBeginExport, ID: 1, Generation: 1, Attempt: 1, Peer: otherGroup}),
	)
	// A group may still be at a lower level than its cluster.
	for level := range uint32(protocol.Level7 - 1) {
		states = append(states, func() *rig {
			r := newRig(t)
			r.assignShards(t, epoch, 2)
			r.applyOne(t, epoch, &RaiseLevel{Level: 1 + level})
			return r
		})
	}
	for _, isTarget := range []bool{false, true} {
		for _, isTimeAhead := range []bool{false, true} {
			for stage := range 3 {
				states = append(states, func() *rig {
					r := rec.moveTo(t, stage, isTarget)
					if isTimeAhead {
						rec.setTimeAhead(t, r)
					}
					return r
				})
			}
		}
	}
	return states
}

// moveTo returns a group of a move that is copied (stage 0), handed off (1) or activated (2). It also serves shard 1.
func (rec *recording) moveTo(t *testing.T, stage int, isTarget bool) *rig {
	source, target := rec.newGroup(t, 2), newRig(t)
	target.applyOne(t, epoch, &Birth{Generation: 1, Shards: []shardmap.ShardID{1}})
	rec.raiseLevel(t, target)
	rec.apply(t, source, plain(movedShard, put("k", "v")))
	x := rec.beginMove(t, source, target, 1)
	switch stage {
	case 1:
		x.mustApplyStep(source, t, MoveHandOff, nil)
	case 2:
		x.handOver(t, 1000)
	}
	if isTarget {
		return target
	}
	return source
}

// setTimeAhead leaves the group's time an hour ahead, with more expired keys than the next entries remove.
func (rec *recording) setTimeAhead(t *testing.T, r *rig) {
	var ops []Op
	for i := range 200 {
		ops = append(ops, Op{Kind: OpPut, Key: fmt.Append(nil, "e", i), TTL: 1000})
	}
	rec.apply(t, r, plain(1, ops...))
	r.applyOne(t, epoch+3_600_000, TimeOnly{})
}

func rareSession(seq uint64) Session {
	return Session{ID: SessionID{Client: 1, Birth: epoch}, Seq: seq, Lowest: 1}
}

func rareConditionalPut() Op {
	return Op{Kind: OpPut, Key: []byte("k"), Value: []byte("v"), Condition: putIfValue, Expected: []byte("expected")}
}

// rareCommands returns commands of all kinds. Some are malformed.
func rareCommands() []Command {
	s, write := rareSession(1), put("k", "v")
	importSession := s
	importSession.ID.Client = protocol.ImportClient("one", 1)
	number := TxnNumber{Shard: 0, ID: s.ID, Seq: 1}
	expiring := Op{Kind: OpPut, Key: []byte("k"), ExpireAt: epoch + 60_000}
	basis := Basis{AppliedIndex: 1, From: epoch, Until: math.MaxInt64}
	program := func(s Session) ProgramAnswer { return ProgramAnswer{Session: s, Replies: [][]byte{[]byte("+OK")}} }
	commands := []Command{
		&Write{Session: s, Ops: []Op{rareConditionalPut()}}, plain(1, expiring), plain(1, Op{Kind: OpPut, Key: []byte("k"), TTL: math.MaxInt64}),
		&Frame{Session: s, Commands: appendFrameCommand(nil, frame.Head{}, frame.Op{Kind: frame.Put, Key: []byte("k")})},
		&ProgramBatch{Basis: basis, IsFrameBatch: true, Parts: []TxnPart{part(0, write)}},
		&Insert{Parts: []InsertPart{{Name: []byte("a"), Root: &Record{}}}},
		&Piece{CommandID: 1, Data: []byte("data")}, &CompactSession{ID: s.ID, Watermark: 2},
		&Close{Name: "two"}, &Close{Name: "two", Reason: ForImport, Until: epoch}, &Close{Name: "two", Reason: ForFollow},
		&Open{Name: "one"}, &Load{Write: *plain(0, write)},
		&Resolve{Number: number, Verdict: VerdictAborted}, &Resolve{Number: number}, &AskVerdict{Home: number},
	}
	for _, programs := range [][]ProgramAnswer{{program(importSession)}, {program(s), program(s)}, {program(s), program(rareSession(3))}} {
		parts := []TxnPart{part(0, write)}
		commands = append(commands, &ProgramBatch{Parts: parts, Programs: programs}, &Decide{Session: rareSession(4), Verdict: VerdictComparesHold, Parts: parts, Programs: programs})
	}
	for _, parts := range [][]TxnPart{
		{part(0, write), part(1, expiring)}, {part(0, write)}, {part(1, write), part(1, write)}, {part(1)}, {part(1, scanAll())}, {part(1, put("", "v"))},
	} {
		commands = append(commands, &ProgramBatch{Parts: parts}, &Prepare{Shard: 1, Session: s, Home: number, Parts: parts})
	}
	for kind := MoveBeginExport; kind <= MoveSettle; kind++ {
		for _, c := range []MoveEntry{{ID: 1, Generation: 1, Attempt: 1}, {ID: 1, Generation: 1}, {ID: 2, Generation: 2, Attempt: 1}} {
			c.Kind, c.Peer = kind, otherGroup
			commands = append(commands, &c)
		}
	}
	return append(commands, &MoveEntry{Kind: MoveSettle, ID: 2, Generation: 5, Peer: rigGroup})
}
