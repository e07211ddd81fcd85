package machine

import (
	"fmt"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
)

// A batch of frames takes effect shard by shard. Each of their commands uses keys of only one shard, so the parts of
// the batch do not depend on each other. If a key of a part was changed or is locked, only the commands of that shard
// are refused. No frame runs again.

// encodeFrames encodes what a batch of frames has besides.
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

// applyFrames commits a batch of frames. The answer has a result for each, with the answers to its commands.
func (m *Machine) applyFrames(b *statestore.Batch, c *ProgramBatch) (*Answer, error) {
	if m.state.Level < protocol.Level4 {
		return Refuse(CodeUnavailable, fmt.Sprintf("group %d has not got the feature level for frames", m.group)), nil
	}
	numbers, refused, err := m.numbersOf(b, c.Programs)
	if refused != nil || err != nil {
		return refused, err
	}
	sessions, refused, err := m.openAll(b, numbers)
	if refused != nil || err != nil {
		return oneByOne(c, refused), err
	}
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
		p.Replies[0] = p.refusing(failed)
		a.Results[i] = Result{Value: p.Replies[0]}
	}
	return a, m.recordAll(b, c.Programs, numbers, sessions)
}

// applyPart carries out the one part that it gets, or returns false.
func (m *Machine) applyPart(b *statestore.Batch, one []TxnPart, basis Basis) (bool, error) {
	part, sh := &one[0], m.shards[one[0].Shard]
	if !m.mayWrite(sh, part.Compares, part.Ops) || badKey(one) != "" {
		return false, nil
	}
	if holds, err := m.holdSince(b, sh, part.Compares, basis); !holds || err != nil {
		return false, err
	}
	return true, m.runIn(b, sh, m.state.Time, part.Ops, nil)
}

// refusing returns a copy of the answers to a frame, with refusals for the commands of some shards.
func (p *ProgramAnswer) refusing(shards []shardmap.ShardID) []byte {
	left := p.Replies[0]
	answers := make([]byte, 0, len(left))
	for _, shard := range p.Commands {
		var one []byte
		if one, left, _ = frame.CutAnswers(left, 1); slices.Contains(shards, shard) {
			answers = frame.BeginAnswer(answers)
		} else {
			answers = append(answers, one...)
		}
	}
	return answers
}
