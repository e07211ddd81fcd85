package shardkv

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/raft"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// answerFrame answers a frame of reads (small commands of many callers) from the view. It refuses each
// command that would have to wait.
func (r *read) answerFrame(view *statestore.View, state machine.GroupRecord, applied raft.Index) {
	clock := func() int64 { return r.group.host().GroupClock(r.group.id) }
	var answers []byte
	var err error
	if r.program != nil {
		r.group.prefetchProgram(r.program)
		answers, err = r.runFrame(r.newViewSource(view, state, applied), max(state.Time, clock()))
	} else {
		r.group.prefetchFrame(r.frame)
		lookUpShard := func(id shardmap.ShardID) (machine.ShardRecord, bool, error) { return r.shardRecord(view, applied, id) }
		answers, err = (&machine.FrameRead{View: view, Time: state.Time, Clock: clock, Shard: lookUpShard}).Answers(r.frame)
	}
	if statestore.IsDamage(err) { // The client retries the commands one by one, so only those on damaged keys fail.
		_, commandCount := frame.Check(r.frame, r.group.server.options.Shards())
		answers = frame.Refusals(commandCount)
		err = nil
	}
	if err != nil {
		r.call.answer(r.group.readFailed(r.shard, err))
		return
	}
	rest := answers
	for _, c := range frame.Commands(r.frame) {
		var answer []byte
		answer, rest, _ = frame.CutAnswer(rest)
		r.group.meter.countResponse(shardmap.ShardID(c.Shard), len(answer))
	}
	r.reply(&flotillav1.Response{Compared: true, Frame: answers})
}

// runFrame runs a frame of programs that change nothing.
func (r *read) runFrame(source *viewSource, clock int64) ([]byte, error) {
	s := r.group.server
	memory := &admit.Claim{Gate: s.options.Gate}
	defer memory.Release()
	frames := s.interpreter.NewFrames(unexpiredSource{source, clock}, s.shardOf, clock, memory)
	frames.Env.Level = r.group.machine.level.Load()
	source.keySpace = frames.Env.Space
	frames.Run(r.program)
	return r.program.Answer.Results[0].Value, source.keySpace.Err()
}

// unexpiredSource reports a key as unknown if the key or one of its fields has expired by the
// clock, but not yet by the group's time. The command that reads the key is then refused.
type unexpiredSource struct {
	*viewSource
	clock int64
}

// Load implements keyspace.Source.
func (x unexpiredSource) Load(name []byte) (keyspace.Stored, bool, error) {
	x.earliestExpiry = 0
	stored, known, err := x.viewSource.Load(name)
	if x.earliestExpiry != 0 && x.earliestExpiry <= x.clock {
		return keyspace.Stored{}, false, err
	}
	return stored, known, err
}
