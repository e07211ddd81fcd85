package reads

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// frameRead answers a frame: a batch of small reads of many callers, either gets or programs (lists of Redis commands). It
// never waits. It refuses a command whose key is locked, is not served here, or has expired by the wall clock but not yet
// by the time in the group's log. The client then retries that command alone.
type frameRead struct {
	commands    []byte
	hasPrograms bool
	programs    *batches.Program
}

// Prefetch names the first key of each command.
func (r *frameRead) Prefetch(replica *Replica, p *statestore.Prefetcher) {
	if r.hasPrograms {
		replica.PrefetchPrograms(p, r.programs)
		return
	}
	var firstOp frame.Op
	for _, c := range frame.Commands(r.commands) {
		firstOp.Cut(c.Body)
		replica.prefetch(p, shardmap.ShardID(c.Shard), firstOp.Key)
	}
}

// PrefetchPrograms names the first key of each program in a frame.
func (r *Replica) PrefetchPrograms(p *statestore.Prefetcher, programs *batches.Program) {
	for i := range programs.Parts {
		if part := &programs.Parts[i]; len(part.Keys) > 0 {
			r.prefetch(p, shardmap.ShardID(part.Shard), part.Keys[0])
		}
	}
}

func (r *frameRead) Prepare(*Replica, Effort) {}

func (r *frameRead) answers(s *Source) ([]byte, error) {
	if !r.hasPrograms {
		return machine.ReadFrame(s.view, r.commands, s.state.Time, s.clock, func(shard shardmap.ShardID, gets []machine.Op) (machine.Copy, bool, error) {
			c, o := s.open(shard, &machine.Query{Ops: gets}, noLocks)
			return c.Copy, o.Kind == noObstacle, o.Err
		})
	}
	keys := s.newLoader(noLocks)
	keys.refusesExpired = true
	frames := s.replica.Interpreter.NewFrames(keys, keys.sharding.Shard, max(s.state.Time, s.clock), s.attempt.ProgramMemory)
	keys.attach(frames.Env)
	frames.Run(r.programs)
	return r.programs.Answer.Results[0].Value, keys.space.Err()
}

func (r *frameRead) run(s *Source) Outcome {
	p := s.view.NewPrefetcher() // Just before the commands run, this also pays for keys in memory.
	r.Prefetch(s.replica, &p)
	p.Flush()
	answers, err := r.answers(s)
	if statestore.IsDamage(err) { // The client retries the commands one by one, so only those on damaged keys fail.
		_, commandCount := frame.Check(r.commands, s.replica.Sharding().Shards)
		answers = frame.Refusals(commandCount)
	} else if err != nil {
		return failed(err)
	}
	rest := answers
	for _, c := range frame.Commands(r.commands) {
		var answer []byte
		answer, rest, _ = frame.CutAnswer(rest)
		s.Load.add(shardmap.ShardID(c.Shard), len(answer))
	}
	return respond(&flotillav1.Response{Compared: true, Frame: answers})
}
