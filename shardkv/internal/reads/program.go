package reads

import (
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// ShortPagesMax is how many pages of collections a program may read unless it runs as a long read.
const ShortPagesMax = 16

// program is a read that consists of commands or scripts.
type program struct{ *batches.Program }

func newProgram(p *batches.Program) Read { return &program{Program: p} }

func effortOf(p *batches.Program) Effort {
	return Effort{IsSlow: p.HasSlowCommand, IsLong: p.HasSlowCommand && p.IsLengthy}
}

func (r *program) Prefetch(replica *Replica, p *statestore.Prefetcher) {
	for _, key := range r.Keys {
		replica.prefetch(p, replica.Sharding().Shard(key), key)
	}
}

func (r *program) Prepare(*Replica, Effort) {}

func (r *program) run(s *Source) Outcome {
	keys := s.newLoader(noLocks)
	answer, isComplete := r.interpret(s, &keys, max(s.state.Time, s.clock))
	space := keys.space
	lacksMemory := !isComplete && space.Short()
	if lacksMemory || keys.pagesLeft < 0 || space.BreaksConfinement() {
		return Outcome{Kind: NeedsResources, Needs: Needs{ProgramBytes: s.attempt.ProgramMemory.RefusedBytes()}}
	}
	r.Rewind() // From here on the program only waits, for a lock or for other groups.
	_, needsListing := space.Unlisted()
	switch o := keys.obstacle; {
	case space.Err() != nil:
		return failed(space.Err())
	case !s.state.Born:
		return notBorn()
	case o.kind == notServed && o.shard == r.Shard:
		return s.stopAt(o, nil /* keys */, false /* isSingleKey */)
	case o.kind == notServed || needsListing:
		r.CrossesGroups = r.CrossesGroups || o.kind == notServed
		return Outcome{Kind: NeedsGroups}
	case o.kind == keyLocked:
		return s.stopAt(o, nil /* keys */, false /* isSingleKey */)
	case space.Torn() && s.state.Closed.Reason != machine.ForImport:
		// The key and its pages come from one view, so running again would not help. Only an import allows reads
		// while the pages of a value may still be on their way.
		return Outcome{Response: requests.EncodeAnswer(batches.RefuseBroken(space.TornName()), 0), BrokenKey: space.TornName()}
	case !isComplete:
		return Outcome{Kind: Locked}
	}
	s.noteExpiry(keys.earliestExpiry)
	outcome := answered(answer)
	s.Load.add(r.Shard, requests.ResponseBytes(outcome.Response))
	return outcome
}

// interpret runs the commands at the given time.
func (r *program) interpret(s *Source, keys *loader, now int64) (answer *machine.Answer, isComplete bool) {
	env := s.replica.Interpreter.NewEnv(keys, now, s.attempt.ProgramMemory)
	keys.attach(env)
	if !s.attempt.IsLong {
		keys.pagesLeft = ShortPagesMax
	}
	if !s.attempt.IsLong && !s.attempt.IsSlow { // Stop the program if it turns out to take long.
		env.Space.Confine(func([]byte) bool { return true })
	}
	r.Begin()
	isComplete = s.replica.Interpreter.Run(r.Program, env)
	answer = r.Answer
	r.Answer = nil // It may be large, and the read may have to wait.
	return answer, isComplete
}
