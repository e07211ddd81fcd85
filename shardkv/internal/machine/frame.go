package machine

import (
	"bytes"
	"fmt"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// Frame is a batch of writes from many callers, in the client's encoding; see package frame. It needs level 4.
//
// Its answer has a single result, whose value holds the encoded answers of all commands. The answer is recorded in the
// shard Frame.Shard, and moves with it. So a retry finds the answer even if the shards of the commands are in other
// groups by then.
type Frame struct {
	// Shard is the shard that records the frame's answer.
	Shard    shardmap.ShardID
	Session  Session
	Commands []byte
}

func (*Frame) isCommand() {}

// A command of a frame is refused beyond these limits. Package frame has the same ones for clients and leaders. The
// copies are deliberate: those may be tuned, and these are frozen.
const (
	// frameOpsMax limits the operations of a command.
	frameOpsMax = 16
	// frameValueBytesMax limits a value that a command returns.
	frameValueBytesMax = 16 << 10
	// frameAnswerBytesMax limits the answers to the commands before it.
	frameAnswerBytesMax = 256 << 10
)

func (c *Frame) encode(e *encoder) {
	e.uint(uint64(c.Shard))
	c.Session.encode(e)
	e.bytes(c.Commands)
}

func decodeFrame(d *decoder) *Frame {
	return &Frame{Shard: shardmap.ShardID(d.uint()), Session: decodeSession(d), Commands: d.bytes()}
}

// AppendOps appends the operations of a frame's command to ops. ok is false if the command is malformed.
func AppendOps(ops []Op, c frame.Command) (_ []Op, ok bool) {
	var o frame.Op
	for body, n := c.Body, 0; len(body) > 0; n++ {
		body, ok = o.Cut(body)
		if !ok || !o.HasAllowedOptions() || n == frameOpsMax {
			return ops, false
		}
		ops = append(ops, Op{})
		op := &ops[len(ops)-1]
		op.Kind = frameOps[o.Kind]
		op.Key = o.Key
		op.Value = o.Value
		op.Version = o.Version
		op.Expected = o.Expected
		op.TTL = o.TTL
		op.ExpireAt = o.ExpireAt
		op.Delta = o.By
		op.NoValue = o.Flags&frame.NoValue != 0
		op.AnyType = o.Flags&frame.AnyType != 0
		op.KeepTTL = o.Flags&frame.KeepTTL != 0
		op.ReturnPrevious = o.Flags&frame.Previous != 0
		op.MustSucceed = o.Flags&frame.MustSucceed != 0
		if o.Kind == frame.Expire {
			op.ExpireIf = ExpireIf(o.Condition)
		} else {
			op.Condition = Condition(o.Condition)
		}
	}
	return ops, ok
}

var frameOps = [...]opKind{
	frame.Get: OpGet, frame.Put: OpPut, frame.Delete: OpDelete, frame.Append: OpAppend, frame.Incr: OpIncr,
	frame.Expire: OpExpire,
}

// AddsData reports whether a command of the frame may add data.
func (c *Frame) AddsData() bool {
	var ops []Op
	for _, command := range frame.Commands(c.Commands) {
		ops, _ = AppendOps(ops[:0], command)
		if slices.ContainsFunc(ops, func(o Op) bool { return o.AddsData() }) {
			return true
		}
	}
	return false
}

// appendTo appends the result to answers, in the encoding of package frame.
func (r *Result) appendTo(answers []byte) []byte {
	frameResult := frame.Result{
		Status: byte(r.Status), Type: r.Type, Existed: r.Existed, Version: r.Version, Value: r.Value, Number: r.Number,
		Expires: r.Expires,
	}
	return frameResult.Append(answers)
}

// frameMemory holds buffers that the commands of a frame reuse. It is pooled, because a node has thousands of groups.
type frameMemory struct {
	ops     [frameOpsMax]Op
	results [frameOpsMax]Result
	answers []byte
	// stored is a buffer for reading a record.
	stored []byte
}

var frameMemories = sync.Pool{New: func() any { return new(frameMemory) }}

// release drops all references to the frame, and returns f to the pool.
func (f *frameMemory) release() {
	*f = frameMemory{answers: f.answers[:0], stored: f.stored}
	frameMemories.Put(f)
}

// frameWorkBytesMax is how many bytes of values a frame may read and write. Once it is reached, the frame's remaining
// commands are refused.
const frameWorkBytesMax = 8 << 20

func (m *Machine) applyFrame(b *statestore.Batch, c *Frame) (*Answer, error) {
	if m.state.Level < protocol.Level4 {
		return Refuse(CodeUnavailable, fmt.Sprintf("group %d has not got the feature level for frames", m.group)), nil
	}
	answerShard, refusal := m.servedShard(c.Shard)
	if refusal != nil {
		return refusal, nil
	}
	n := writeNumber{shard: answerShard, id: c.Session.ID, seq: c.Session.Seq, lowest: min(c.Session.Lowest, c.Session.Seq)}
	s, a, err := m.openSession(b, n)
	if s == nil {
		return a, err
	}
	memory := frameMemories.Get().(*frameMemory)
	defer memory.release()
	m.prefetchFrame(c.Commands, memory)
	var laneOrder frame.RefusalTracker
	workMax := m.scratch.workBytes + frameWorkBytesMax
	for _, command := range frame.Commands(c.Commands) {
		hasRoom := m.scratch.workBytes < workMax && len(memory.answers) < frameAnswerBytesMax
		ran := false
		if laneOrder.Allows(command.Head) && !command.IsSkipped() && hasRoom {
			ran, err = m.applyFrameCommand(b, command, memory)
			if err != nil {
				return nil, err
			}
		}
		if !ran {
			memory.answers = laneOrder.Refuse(command.Head, memory.answers)
		}
	}
	a = m.scratch.newAnswer(1)
	a.Compared = true
	a.Results[0] = Result{Value: bytes.Clone(memory.answers)}
	return a, m.recordAnswer(b, s, n, a)
}

// applyFrameCommand applies one command of a frame and appends its answer. It returns false if the command must be
// refused.
func (m *Machine) applyFrameCommand(b *statestore.Batch, c frame.Command, memory *frameMemory) (ran bool, err error) {
	sh := m.shards[shardmap.ShardID(c.Shard)]
	ops, ok := AppendOps(memory.ops[:0], c)
	if !ok || !m.mayWrite(sh, nil, ops) {
		return false, nil
	}
	if isLarge, err := m.returnsLargeValue(b, sh, ops); isLarge || err != nil {
		return false, err
	}
	if m.state.Level >= protocol.Level9 && needsDryRun(ops) {
		x := m.scratch.effectsOn(b, sh, m.state.Time, m)
		failure, err := x.try(ops)
		m.scratch.workBytes += x.bytesRead
		if failure != nil || err != nil {
			return false, err
		}
	}
	results := memory.results[:len(ops)]
	if err := m.runIn(b, sh, m.state.Time, ops, results); err != nil {
		return false, err
	}
	answerStart := len(memory.answers)
	memory.answers = frame.BeginAnswer(memory.answers)
	for i := range results {
		memory.answers = results[i].appendTo(memory.answers)
	}
	frame.EndAnswer(memory.answers, answerStart)
	return true, nil
}

// mayWrite reports whether a write can be applied to a shard now. sh is nil if the group does not know the shard.
func (m *Machine) mayWrite(sh *Shard, compares []Compare, ops []Op) bool {
	isOpen := sh != nil && sh.State.Serves() && !sh.Quarantined
	return isOpen && !sh.touchesLockedKey(compares, ops, nil) && !(m.isTimeAhead() && m.wouldExpireEarly(ops))
}

// returnsLargeValue reports whether the result of an operation may have a value that is too large for a frame.
func (m *Machine) returnsLargeValue(b *statestore.Batch, sh *Shard, ops []Op) (bool, error) {
	for i := range ops {
		if !ops[i].returnsValue() {
			continue
		}
		x := m.scratch.effectsOn(b, sh, m.state.Time, m)
		r, exists, err := x.get(ops[i].Key)
		m.scratch.workBytes += x.bytesRead
		if err != nil {
			return true, err
		}
		if exists && x.size(&r) > frameValueBytesMax {
			return true, nil
		}
	}
	return false, nil
}
