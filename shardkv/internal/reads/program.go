package reads

import (
	"bytes"
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/raft/statestore"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
	"github.com/flotilla-kv/flotilla/shardkv/internal/requests"
)

// ShortPagesMax is how many pages of collections a program may read unless it runs as a long read.
const ShortPagesMax = 16

// program is a read that consists of Redis commands or scripts. It runs on one snapshot, without a log entry. If it meets a
// lock, lacks memory or needs keys of other groups, its Outcome tells the caller how to run it again.
type program struct {
	*batches.Program
	sharding shardmap.Sharding
	// knownKeys has the keys that the program names, and those that it has touched in runs that met a lock. It has no
	// duplicates. A value and its pages count as one key.
	knownKeys [][]byte
	// touchedBytes is the size of the known keys that the program does not name.
	touchedBytes int
}

func effortOf(p *batches.Program) Effort {
	return Effort{NeedsGoroutine: p.HasSlowCommand, IsLong: p.HasSlowCommand && p.IsLengthy}
}

func (r *program) Prefetch(replica *Replica, p *statestore.Prefetcher) {
	for _, key := range r.knownKeys {
		replica.prefetch(p, r.sharding.Shard(key), key)
	}
}

func (r *program) Prepare(*Replica, Effort) {}

func (r *program) run(s *Source) Outcome { return r.runAt(s, max(s.state.Time, s.clock)) }

// runAt runs the program as of the given time, or as of the time of a newer lock whose key it reads (passes).
func (r *program) runAt(s *Source, now int64) Outcome {
	// The locks on known keys come first. They set the time of the run, and may have ended by the time that a slow script
	// gets to them.
	keys := s.newLoader(r.passes())
	for _, key := range r.knownKeys {
		keys.open(key)
	}
	if keys.obstacle.Kind == Locked {
		r.Rewind()
		return r.waitFor(keys)
	}
	keys.obstacle = Outcome{} // Other obstacles count only if the program needs the key.
	answer, isComplete := r.interpret(s, keys, now)
	space := keys.space
	lacksMemory := !isComplete && space.Short()
	if lacksMemory || keys.pagesLeft < 0 || space.BreaksConfinement() {
		return Outcome{Kind: NeedsResources, Needs: Needs{ProgramBytes: s.attempt.ProgramMemory.RefusedBytes()}}
	}
	r.Rewind() // From here on the program only waits, for a lock or for other groups.
	if keys.obstacle.Kind == Locked || len(s.foundLocks) > 0 {
		r.addTouchedKeys(space)
		if r.passes() != keys.passes {
			return r.runAt(s, now) // Other rules apply to the keys that the program has turned out to read.
		}
	}
	_, needsListing := space.Unlisted()
	switch o := keys.obstacle; {
	case space.Err() != nil:
		return failed(space.Err())
	case !s.state.Born:
		return Outcome{Kind: notServed}
	case o.Kind == Answered, o.Kind == notServed && o.shard == r.Shard:
		return o
	case o.Kind == notServed || needsListing || r.Questions.HasOpen():
		r.CrossesGroups = r.CrossesGroups || o.Kind == notServed
		r.declareUsedKeys(space)
		return Outcome{Kind: NeedsGroups}
	case o.Kind == Locked:
		return r.waitFor(keys)
	case space.Torn() && s.state.Closed.Reason != machine.ForImport:
		// The key and its pages come from one view, so running again would not help. Only an import allows reads
		// while the pages of a value may still be on their way.
		return Outcome{Kind: Answered, Response: requests.EncodeAnswer(batches.RefuseBroken(space.TornName()), 0), BrokenKey: space.TornName()}
	case !isComplete:
		return Outcome{Kind: Locked}
	case !s.attempt.ChecksClock && s.hasPassed(keys.earliestExpiry) && now > s.state.Time:
		// Nobody commits the time for this read, so its fields must not expire earlier than keys do.
		return r.runAt(s, s.state.Time)
	}
	s.noteExpiry(keys.earliestExpiry)
	outcome := answered(answer)
	s.Load.add(r.Shard, requests.ResponseBytes(outcome.Response))
	return outcome
}

// interpret runs the commands.
func (r *program) interpret(s *Source, keys *loader, now int64) (answer *machine.Answer, isComplete bool) {
	if keys.passedLock != nil {
		now = keys.passedLock.Time
	}
	env := s.replica.Interpreter.NewEnv(keys, now, s.attempt.ProgramMemory)
	keys.attach(env)
	if !s.attempt.IsLong {
		keys.pagesLeft = ShortPagesMax
	}
	if !s.attempt.IsLong && !s.attempt.NeedsGoroutine { // Stop the program if it turns out to take long.
		env.Space.Confine(func([]byte) bool { return true })
	}
	r.IsLongRead = s.attempt.IsLong
	r.Begin()
	isComplete = s.replica.Interpreter.Run(r.Program, env)
	answer = r.Answer
	r.Answer = nil // It may be large, and the read may have to wait.
	return answer, isComplete
}

func (r *program) passes() passing {
	isInOtherShard := func(key []byte) bool { return r.sharding.Shard(key) != r.sharding.Shard(r.knownKeys[0]) }
	switch {
	case r.Spread:
		return noLocks
	case len(r.knownKeys) == 1:
		return newerLocks | recentLocks
	case r.touchedBytes >= touchedBytesMax || slices.ContainsFunc(r.knownKeys, isInOtherShard):
		return noLocks
	}
	return recentLocks
}

const (
	// touchedBytesMax limits program.touchedBytes. New locks on further keys are not held back.
	touchedBytesMax = 1 << 20
	// touchedKeyOverheadBytes is about what a key takes in the lock table, besides its name.
	touchedKeyOverheadBytes = 128
)

// addTouchedKeys adds the keys of a run to the known ones, beginning with those that it could not read.
func (r *program) addTouchedKeys(space *keyspace.Space) {
	names := space.Missing()
	for _, read := range space.Reads() {
		names = append(names, read.Key)
	}
	isKnown := make(map[string]bool, len(r.knownKeys))
	for _, key := range r.knownKeys {
		isKnown[string(key)] = true
	}
	for _, name := range names {
		if key := keyname.Owner(name); !isKnown[string(key)] && batches.IsKey(key) && r.touchedBytes < touchedBytesMax {
			isKnown[string(key)] = true
			r.knownKeys = append(r.knownKeys, bytes.Clone(key))
			r.touchedBytes += len(key) + touchedKeyOverheadBytes
		}
	}
}

// usedKeysMax limits the keys and pages that declareUsedKeys declares.
const usedKeysMax = 1024

// declareUsedKeys tells the batch that takes over a script which keys and pages to fetch. It can then read them as of one
// time at its first attempt. Declared keys that the script has not asked for are dropped, unless the lack of another
// declared key may have ended it early. Programs declare names that are no keys, and each may be in a further group.
func (r *program) declareUsedKeys(space *keyspace.Space) {
	if !r.HasSlowCommand || !r.CrossesGroups {
		return
	}
	missing, reads := space.Missing(), space.Reads()
	if len(missing) == 0 || len(missing)+len(reads)+len(r.Keys) > usedKeysMax {
		return
	}
	isDeclared := func(name []byte) bool {
		return slices.ContainsFunc(r.Keys, func(key []byte) bool { return bytes.Equal(key, name) })
	}
	if !slices.ContainsFunc(missing, isDeclared) {
		r.ForgetKeys(0)
	}
	for _, name := range missing {
		r.AddKey(name)
	}
	for _, read := range reads {
		if batches.IsKey(read.Key) {
			r.AddKey(read.Key)
		}
	}
}

// waitFor returns the outcome of a run that has met a lock.
func (r *program) waitFor(keys *loader) Outcome {
	o := keys.obstacle
	o.LockFound.IsSingleKey = len(r.knownKeys) == 1
	for _, key := range r.knownKeys {
		o.LockFound.Keys = append(o.LockFound.Keys, machine.TxnPart{Shard: keys.sharding.Shard(key), Compares: []machine.Compare{machine.Exists(key)}})
	}
	return o
}
