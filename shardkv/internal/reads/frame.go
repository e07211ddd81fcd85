package reads

import (
	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A frame never waits. It refuses a command that meets an obstacle, or whose key has expired only by the clock. It always
// prefetches its keys just before it runs, because that also pays for keys in memory.

type frameOfGets struct{ commands []byte }

func (r *frameOfGets) Prefetch(replica *Replica, p *statestore.Prefetcher) {
	var firstOp frame.Op
	for _, c := range frame.Commands(r.commands) {
		firstOp.Cut(c.Body)
		replica.prefetch(p, shardmap.ShardID(c.Shard), firstOp.Key)
	}
}

func (r *frameOfGets) Prepare(*Replica, Effort) {}

func (r *frameOfGets) run(s *Source) Outcome {
	p := s.view.NewPrefetcher()
	r.Prefetch(s.replica, &p)
	p.Flush()
	answers, err := machine.ReadFrame(s.view, r.commands, s.state.Time, s.clock, func(shard shardmap.ShardID, gets []machine.Op) (machine.Copy, bool, error) {
		c, o := s.open(shard, &machine.Query{Ops: gets}, noLocks)
		return c.Copy, o.kind == noObstacle, o.err
	})
	return s.endFrame(r.commands, answers, err)
}

type frameOfPrograms struct {
	commands []byte
	program  *batches.Program
}

func (r *frameOfPrograms) Prefetch(replica *Replica, p *statestore.Prefetcher) {
	for i := range r.program.Parts {
		if part := &r.program.Parts[i]; len(part.Keys) > 0 {
			replica.prefetch(p, shardmap.ShardID(part.Shard), part.Keys[0])
		}
	}
}

// PrefetchFrame prefetches the first key of each program in a frame.
func (r *Replica) PrefetchFrame(program *batches.Program) {
	p := r.Store.NewPrefetcher()
	(&frameOfPrograms{program: program}).Prefetch(r, &p)
	p.Flush()
}

func (r *frameOfPrograms) Prepare(*Replica, Effort) {}

func (r *frameOfPrograms) run(s *Source) Outcome {
	s.replica.PrefetchFrame(r.program)
	keys := &frameLoader{s.newLoader(noLocks)}
	frames := s.replica.Interpreter.NewFrames(keys, keys.sharding.Shard, max(s.state.Time, s.clock), s.attempt.ProgramMemory)
	keys.attach(frames.Env)
	frames.Run(r.program)
	return s.endFrame(r.commands, r.program.Answer.Results[0].Value, frames.Env.Space.Err())
}

// frameLoader reports a key as unknown if it or one of its fields has expired only by the clock.
type frameLoader struct{ loader }

// Load implements keyspace.Source.
func (l *frameLoader) Load(name []byte) (keyspace.Stored, bool, error) {
	l.earliestExpiry = 0
	stored, known, err := l.loader.Load(name)
	return stored, known && !l.source.hasPassed(l.earliestExpiry), err
}

func (s *Source) endFrame(commands, answers []byte, err error) Outcome {
	if statestore.IsDamage(err) { // The client retries the commands one by one, so only those on damaged keys fail.
		_, commandCount := frame.Check(commands, s.replica.Sharding().Shards)
		answers = frame.Refusals(commandCount)
	} else if err != nil {
		return failed(err)
	}
	rest := answers
	for _, c := range frame.Commands(commands) {
		var answer []byte
		answer, rest, _ = frame.CutAnswer(rest)
		s.Load.add(shardmap.ShardID(c.Shard), len(answer))
	}
	return Outcome{Response: &flotillav1.Response{Compared: true, Frame: answers}}
}
