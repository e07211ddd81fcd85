package machine

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/protocol"
	"github.com/flotilla-kv/flotilla/raft/statestore"
)

// scratch is memory that the machine reuses for each command, so that a write allocates next to
// nothing.
type scratch struct {
	write Write
	// shards backs partsRun.shards.
	shards  []*Shard
	effects effects
	encoder encoder
	key     []byte
	// workBytes counts the bytes of values that the current entry has read, written and returned.
	workBytes int

	// hasWaiter is true if a proposer waits for the entry's answers.
	hasWaiter bool
	// answers has one preallocated answer for each command if a proposer waits. These answers outlive the entry, so the
	// slice is allocated anew for each such entry.
	answers []singleAnswer
	// sharedAnswer is reused for every answer if no proposer waits.
	sharedAnswer Answer
}

// A group keeps no more scratch memory than this between entries, because a node has thousands
// of groups.
const (
	scratchBytesMax = 1 << 10
	scratchOpsMax   = 8
)

// singleAnswer is an answer with room for one result, which is all that most answers have.
type singleAnswer struct {
	Answer
	result [1]Result
}

// beginEntry prepares for an entry of n commands.
func (s *scratch) beginEntry(n int, hasWaiter bool) {
	s.workBytes = 0
	s.hasWaiter = hasWaiter
	if hasWaiter {
		s.answers = make([]singleAnswer, n)
	}
}

// newAnswer returns an answer with room for the given number of results.
func (s *scratch) newAnswer(resultCount int) *Answer {
	if !s.hasWaiter {
		s.sharedAnswer = Answer{Results: slices.Grow(s.sharedAnswer.Results[:0], resultCount)[:resultCount]}
		return &s.sharedAnswer
	}
	a := &s.answers[0]
	s.answers = s.answers[1:]
	if resultCount == len(a.result) {
		a.Results = a.result[:]
	} else {
		a.Results = make([]Result, resultCount)
	}
	return &a.Answer
}

// resetEncoder empties the shared encoder and returns it.
func (s *scratch) resetEncoder() *encoder {
	s.encoder.b = s.encoder.b[:0]
	return &s.encoder
}

// effectsOn prepares effects for a write of the shard.
func (s *scratch) effectsOn(b *statestore.Batch, sh *Shard, time int64, m *Machine) *effects {
	s.effects = effects{
		shardView:      shardView{view: batchView{b}, shard: sh.ID, inc: sh.Incarnation, time: time, belowLevel2: m.state.Level < protocol.Level2, atLeastLevel3: m.state.Level >= protocol.Level3, hidesLapsed: m.state.Level >= protocol.Level7, resultOverheadBytes: m.resultOverheadBytes(), key: s.effects.key},
		batch:          b,
		target:         sh,
		entryWorkBytes: &s.workBytes,
		machine:        m,
		tracker:        &m.tracker,
		history:        &m.History,
		head:           s.effects.head,
	}
	return &s.effects
}

// endEntry drops references to the entry's commands, and memory that is too large to keep.
func (s *scratch) endEntry() {
	s.write = Write{Ops: resetSlice(s.write.Ops, scratchOpsMax)}
	s.effects = effects{head: s.effects.head, shardView: shardView{key: resetSlice(s.effects.key, scratchBytesMax)}}
	s.shards = resetSlice(s.shards, scratchOpsMax)
	s.encoder.b = resetSlice(s.encoder.b, scratchBytesMax)
	s.answers = nil
	s.sharedAnswer = Answer{Results: resetSlice(s.sharedAnswer.Results, scratchOpsMax)}
}

// resetSlice clears a slice for reuse. It returns nil if the slice is too large to keep.
func resetSlice[T any](s []T, limit int) []T {
	if cap(s) > limit {
		return nil
	}
	clear(s[:cap(s)])
	return s[:0]
}
