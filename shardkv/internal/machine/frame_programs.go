package machine

import (
	"fmt"
	"slices"
	"sync"

	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A batch of frames takes effect shard by shard. Each command of a frame uses the keys of only one shard, so the parts
// of the batch are independent. If a key was changed or is locked, only the commands of its shard are refused. The
// leader does not rerun the frames.

// encodeFrames encodes the shard of each command. Only batches of frames have this section.
func encodeFrames(e *encoder, programs []ProgramAnswer) {
	for i := range programs {
		e.uint(uint64(len(programs[i].Commands)))
		for _, shard := range programs[i].Commands {
			e.uint(uint64(shard))
		}
	}
}

func decodeFrames(d *decoder, programs []ProgramAnswer) {
	for i := range programs {
		p := &programs[i]
		p.Commands = make([]shardmap.ShardID, d.count())
		for j := range p.Commands {
			p.Commands[j] = shardmap.ShardID(d.uint())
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
		c := len(p.compares)
		o := len(p.ops)
		p.compares, p.ops, part.Otherwise = decodeBranches(d, p.compares, p.ops, nil)
		if d.err == nil {
			part.Compares = slices.Clip(p.compares[c:])
			part.Ops = slices.Clip(p.ops[o:])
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

// prefetchSpliced prefetches the values that the batch's splices will read.
func (m *Machine) prefetchSpliced(parts []TxnPart) {
	keys := m.replica.NewPrefetcher()
	for i := range parts {
		for j := range parts[i].Ops {
			o := &parts[i].Ops[j]
			if o.Kind != OpSplice || m.shards[parts[i].Shard] == nil {
				continue
			}
			sh := m.shards[parts[i].Shard]
			m.scratch.key = AppendValueKey(m.scratch.key[:0], sh.ID, sh.Incarnation, o.Key)
			keys.Add(m.scratch.key)
		}
	}
	keys.Flush()
}

// applyFrames applies a batch of frames. The answer has one result per frame, which holds the answers to its commands.
func (m *Machine) applyFrames(b *statestore.Batch, c *ProgramBatch) (*Answer, error) {
	defer c.memory.release()
	if m.state.Level < protocol.Level4 {
		return Refuse(CodeUnavailable, fmt.Sprintf("group %d has not got the feature level for frames", m.group)), nil
	}
	numbers, refused, err := m.numbersOf(b, c.Programs)
	if refused != nil || err != nil {
		return refused, err
	}
	sessions, refused, err := m.openAll(b, numbers)
	if refused != nil || err != nil {
		return splitBatch(c, refused), err
	}
	m.prefetchSpliced(c.Parts)
	var failed []shardmap.ShardID
	for i := range c.Parts {
		switch applied, err := m.applyPart(b, c.Parts[i:i+1], c.Basis); {
		case err != nil:
			return nil, err
		case !applied:
			failed = append(failed, c.Parts[i].Shard)
		}
	}
	a := m.scratch.newAnswer(len(c.Programs))
	a.Compared = true
	for i := range c.Programs {
		p := &c.Programs[i]
		p.Replies[0] = p.withRefusals(failed)
		a.Results[i] = Result{Value: p.Replies[0]}
	}
	return a, m.recordAll(b, c.Programs, numbers, sessions)
}

// applyPart applies the single part in one. It returns false if the part must be refused.
func (m *Machine) applyPart(b *statestore.Batch, one []TxnPart, basis Basis) (bool, error) {
	part := &one[0]
	sh := m.shards[one[0].Shard]
	if !m.mayWrite(sh, part.Compares, part.Ops) || badKey(one) != "" {
		return false, nil
	}
	if holds, err := m.comparesHold(b, sh, part.Compares, basis); !holds || err != nil {
		return false, err
	}
	return true, m.runIn(b, sh, m.state.Time, part.Ops, nil)
}

// withRefusals returns a copy of a frame's answers in which the commands on the given shards are refused.
func (p *ProgramAnswer) withRefusals(shards []shardmap.ShardID) []byte {
	left := p.Replies[0]
	answers := make([]byte, 0, len(left))
	for _, shard := range p.Commands {
		var one []byte
		one, left, _ = frame.CutAnswers(left, 1)
		if slices.Contains(shards, shard) {
			answers = frame.BeginAnswer(answers)
		} else {
			answers = append(answers, one...)
		}
	}
	return answers
}
