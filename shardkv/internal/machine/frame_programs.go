package machine

import (
	"fmt"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A frame holds small commands of many callers. If they are Redis commands, the leader runs them in memory, and
// proposes the changes of several frames as one ProgramBatch.
//
// Such a batch of frames takes effect shard by shard. Each command of a frame uses the keys of only one shard, so the
// parts of the batch are independent. If a key is locked, or has changed since the leader read it, only the commands of
// its shard are refused. The leader does not rerun the frames.

// encodeFrames encodes the shard of each command. Only batches of frames have this section.
func encodeFrames(e *encoder, programs []ProgramAnswer) {
	for i := range programs {
		e.uint(uint64(len(programs[i].CommandShards)))
		for _, shard := range programs[i].CommandShards {
			e.uint(uint64(shard))
		}
	}
}

func decodeFrames(d *decoder, programs []ProgramAnswer) {
	for i := range programs {
		p := &programs[i]
		p.CommandShards = make([]shardmap.ShardID, d.count())
		for j := range p.CommandShards {
			p.CommandShards[j] = shardmap.ShardID(d.uint())
		}
		if len(p.Replies) != 1 {
			d.fail()
		}
	}
}

// partsMemory holds the decoded parts of a batch of frames. It is pooled, because the decoded form is several times as
// large as the encoded one.
type partsMemory struct {
	parts    []TxnPart
	compares []Compare
	ops      []Op
}

var partsMemories = sync.Pool{New: func() any { return new(partsMemory) }}

// decode is like decodeTxnParts, but reuses the memory of p.
func (p *partsMemory) decode(d *decoder) []TxnPart {
	for n := d.count(); n > 0 && d.err == nil; n-- {
		part := TxnPart{Shard: shardmap.ShardID(d.uint())}
		firstCompare := len(p.compares)
		firstOp := len(p.ops)
		p.compares, p.ops, part.Otherwise = decodeBranches(d, p.compares, p.ops, nil)
		if d.err == nil {
			part.Compares = slices.Clip(p.compares[firstCompare:])
			part.Ops = slices.Clip(p.ops[firstOp:])
			p.parts = append(p.parts, part)
		}
	}
	return p.parts
}

// release drops all references to the batch, and returns p to the pool.
func (p *partsMemory) release() {
	clear(p.parts)
	clear(p.compares)
	clear(p.ops)
	*p = partsMemory{p.parts[:0], p.compares[:0], p.ops[:0]}
	partsMemories.Put(p)
}

// prefetchSplices prefetches the values that the batch's splices will read.
func (m *Machine) prefetchSplices(parts []TxnPart) {
	prefetcher := m.replica.NewPrefetcher()
	for i := range parts {
		for j := range parts[i].Ops {
			o := &parts[i].Ops[j]
			if o.Kind != OpSplice || m.shards[parts[i].Shard] == nil {
				continue
			}
			sh := m.shards[parts[i].Shard]
			m.scratch.key = AppendValueKey(m.scratch.key[:0], sh.ID, sh.Incarnation, o.Key)
			prefetcher.Add(m.scratch.key)
		}
	}
	prefetcher.Flush()
}

// applyFrames applies a batch of frames. The answer has one result per frame, which holds the answers to its commands.
func (m *Machine) applyFrames(b *statestore.Batch, c *ProgramBatch) (*Answer, error) {
	defer c.memory.release()
	if m.state.Level < protocol.Level4 {
		return Refuse(CodeUnavailable, fmt.Sprintf("group %d has not got the feature level for frames", m.group)), nil
	}
	numbers, refusal, err := m.numbersOf(b, c.Programs)
	if refusal != nil || err != nil {
		return refusal, err
	}
	sessions, refusal, err := m.openAll(b, numbers)
	if refusal != nil || err != nil {
		return splitBatch(c, refusal), err
	}
	m.prefetchSplices(c.Parts)
	var refusedShards []shardmap.ShardID
	for i := range c.Parts {
		switch applied, err := m.applyPart(b, c.Parts[i:i+1], c.Basis); {
		case err != nil:
			return nil, err
		case !applied:
			refusedShards = append(refusedShards, c.Parts[i].Shard)
		}
	}
	a := m.scratch.newAnswer(len(c.Programs))
	a.Compared = true
	for i := range c.Programs {
		p := &c.Programs[i]
		p.Replies[0] = p.withRefusals(refusedShards)
		a.Results[i] = Result{Value: p.Replies[0]}
	}
	return a, m.recordAll(b, c.Programs, numbers, sessions)
}

// applyPart applies a part of a batch, which is passed as a slice with one element. It returns false if the part must
// be refused.
func (m *Machine) applyPart(b *statestore.Batch, parts []TxnPart, basis Basis) (bool, error) {
	part := &parts[0]
	sh := m.shards[parts[0].Shard]
	if !m.mayWrite(sh, part.Compares, part.Ops) || checkKeyLengths(parts) != "" {
		return false, nil
	}
	if holds, err := m.comparesHold(b, sh, part.Compares, basis); !holds || err != nil {
		return false, err
	}
	return true, m.runIn(b, sh, m.state.Time, part.Ops, nil)
}

// withRefusals returns a copy of a frame's answers in which the commands on the given shards are refused.
func (p *ProgramAnswer) withRefusals(shards []shardmap.ShardID) []byte {
	rest := p.Replies[0]
	answers := make([]byte, 0, len(rest))
	for _, shard := range p.CommandShards {
		var answer []byte
		answer, rest, _ = frame.CutAnswers(rest, 1)
		if slices.Contains(shards, shard) {
			answers = frame.BeginAnswer(answers)
		} else {
			answers = append(answers, answer...)
		}
	}
	return answers
}
