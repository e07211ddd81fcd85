package batches

import (
	"errors"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/limits"
	"github.com/flotilla-kv/flotilla/internal/base/protocol"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A batch with more changes or more memory than this takes no further program.
const (
	changesFull = 6 << 20
	memoryFull  = 32 << 20
)

// changesMax limits what a program or a batch writes together with its replies. They become one command in the log
// of the group.
func changesMax(level uint32) int { return limits.OfCommand(level) - commandHead }

// Sizes in the encoding of a command, at most.
const (
	commandHead = 64 << 10
	changeHead  = 64
)

// Batch is a set of programs that take effect together.
type Batch struct {
	Programs   []*Program
	LeadsSince int64       // see Env
	Replays    bool        // see Env. A program that may write is refused if one of its commands replies an error
	Memory     admit.Claim // its owner releases it when the batch has ended
	Across                 // if a program uses keys of other groups
	Frames     *Frames     // if its programs are frames, and they run
}

// Keys are what a batch has to know of keys, and of the group that runs it.
type Keys interface {
	// Read returns a key as the node knows it. This may be out of date: the state machine checks it when the batch
	// is applied.
	Read(name []byte) (keyspace.Stored, Origin, error)
	Shard(name []byte) shardmap.ShardID
	// Serves reports whether the group serves a shard.
	Serves(shardmap.ShardID) bool
	// IsHigher reports whether a group with a higher ID serves a shard.
	IsHigher(shardmap.ShardID) bool
	// Level is the feature level of the group.
	Level() uint32
}

// Origin says where a key was read.
type Origin byte

// The origins of a key.
const (
	Unread Origin = iota // the node does not know it: the batch has to fetch it
	Busy                 // another batch uses it
	Read
)

// Result is what a run of a batch has led to.
type Result struct {
	Done       []*Program            // they take effect with Entry, or were refused
	Entry      *machine.ProgramBatch // what Done have read, changed and replied
	Unfinished []Unfinished
	// LacksKeys means that the run has ended early, because a program uses keys that the batch does not have.
	LacksKeys bool
}

// Unfinished is a program that this batch cannot commit. Why says what has to happen to it.
type Unfinished struct {
	*Program
	Why         Reason
	Err         error              // if Why is ReadFailed
	Prefix      []byte             // if Why is NeedsListing
	Messages    []keyspace.Message // if Why is NeedsReceivers
	AnswerBytes int                // if Why is NeedsRoom
}

// Reason is why a batch cannot commit a program.
type Reason byte

// The reasons.
const (
	NextBatch       Reason = iota // it runs again in the next batch
	UsesOtherGroups               // the same, if this group can be the home of its transaction
	ShardAway                     // its group does not serve its shard any more
	NeedsListing                  // it runs again when the names of keys are listed
	NeedsReceivers                // it runs again when the subscribers of messages are counted
	NeedsRoom                     // it runs again when there is memory for its answer
	ReadFailed                    // the store cannot be read; it is answered
)

// Run runs the programs of a batch, each on what those before it leave. It leaves out those whose time is up.
func (b *Batch) Run(x *Interpreter, keys Keys, now int64) (r Result) {
	if len(b.Programs) > 0 && b.Programs[0].IsFrame() {
		return b.runFrames(x, keys, now)
	}
	source := &source{batch: b, keys: keys}
	env := x.Env(source, now, &b.Memory)
	b.prepare(env, keys)
	defer func() { b.Mixed = b.Mixed || source.here }()
	size := 0
	for i, p := range b.Programs {
		if size > changesFull || env.Space.Memory() > memoryFull {
			r.leave(b.Programs[i:])
			break
		}
		if !p.Begin() {
			continue
		}
		source.program = p
		counts := x.Run(p, env)
		if !counts && env.Space.Short() {
			if len(r.Done) == 0 { // otherwise it may be enough that the next batch begins with it
				p.LacksMemory = b.Memory.Lacks()
			}
			env.Space.Undo()
			r.leave(b.Programs[i:])
			break
		}
		if !counts {
			r.Unfinished, r.LacksKeys = append(r.Unfinished, source.missing(p, env.Space)), true
			env.Space.Undo()
			r.Entry = b.entry(env.Space, r.Done, keys)
			r.lookAhead(x, env, source, b.Programs[i:])
			return r
		}
		switch {
		case b.strays(p, keys):
			r.Unfinished = append(r.Unfinished, Unfinished{Program: p, Why: UsesOtherGroups})
		case len(r.Done) > 0 && size+p.size() > changesMax(env.Level):
			env.Space.Undo()
			r.leave(b.Programs[i:])
			r.Entry = b.entry(env.Space, r.Done, keys)
			return r
		case p.Room != nil && !p.Room.FitsAnswer(p.answerBytes()):
			r.Unfinished = append(r.Unfinished, Unfinished{Program: p, Why: NeedsRoom, AnswerBytes: p.answerBytes()})
			size += p.size() // The work counts, so that the batch ends soon.
			p.Answer, p.changes = nil, nil
		default:
			r.Done = append(r.Done, p)
			size += p.size()
			if !p.Refused() {
				p.Published = env.Space.Keep()
				continue
			}
		}
		env.Space.Undo()
	}
	r.Entry = b.entry(env.Space, r.Done, keys)
	return r
}

// prepare tells commands what they may know of the group.
func (b *Batch) prepare(env *Env, keys Keys) {
	env.Level, env.LeadsSince, env.Replays = keys.Level(), b.LeadsSince, b.Replays
	if env.Level >= protocol.Level3 {
		env.Space.AllowLargeStrings()
	}
	if b.Replays {
		env.Space.ExpectScattered()
	}
}

// leave leaves programs to the next batch.
func (r *Result) leave(programs []*Program) {
	for _, p := range programs {
		r.Unfinished = append(r.Unfinished, Unfinished{Program: p})
	}
}

// lookAhead finds out which keys the programs behind the first one need, which has used keys that the batch does not
// have. Each program runs on what those before it would leave. Workers that take jobs from one queue need different
// keys then, as they will when they run again. Nothing that happens here counts.
func (r *Result) lookAhead(x *Interpreter, env *Env, source *source, programs []*Program) {
	if len(programs) == 1 {
		return
	}
	x.Run(programs[0], env)
	env.Space.Take()
	for i, p := range programs[1:] {
		if env.Space.Short() || env.Space.Memory() > memoryFull {
			r.leave(programs[1+i:])
			return
		}
		u := Unfinished{Program: p}
		if !x.Run(p, env) {
			u = source.missing(p, env.Space)
		}
		r.Unfinished = append(r.Unfinished, u)
		env.Space.Take()
	}
}

// strays reports whether a program has written keys that this batch cannot commit, without reading them. They
// count as named from now on.
func (b *Batch) strays(p *Program, keys Keys) (any bool) {
	for i := range p.changes {
		key := p.changes[i].Key
		shard := keys.Shard(key)
		if keys.Serves(shard) {
			continue
		}
		p.Use(key)
		if b.Fetched == nil || keys.IsHigher(shard) {
			p.Crosses, any = true, true
		}
	}
	return any
}

// source reads the keys of a batch for the program that runs.
type source struct {
	batch   *Batch
	keys    Keys
	program *Program
	busy    map[string]struct{} // keys that another batch uses
	here    bool                // some keys were not fetched
}

// Load implements keyspace.Source.
func (x *source) Load(name []byte) (keyspace.Stored, bool, error) {
	if stored, there := x.batch.Fetched[string(name)]; there || !IsKey(name) {
		return stored, true, nil
	}
	stored, from, err := x.keys.Read(name)
	x.here = true
	if from == Busy {
		if x.busy == nil {
			x.busy = make(map[string]struct{})
		}
		x.busy[string(name)] = struct{}{}
	}
	return stored, err != nil || from == Read, err
}

// List implements keyspace.Lister.
func (x *source) List(prefix []byte) (names [][]byte, known bool) {
	names, known = x.program.Listed[string(prefix)]
	return names, known
}

// Receivers implements keyspace.Audience.
func (x *source) Receivers(m *keyspace.Message) (n int, known bool) {
	n, known = x.program.Counted[channelOf(m)]
	return n, known || x.program.counts >= countsMax
}

// tornMax is how often a program runs again because a page in its own group was gone. Writes of its keys wait for it
// after a few tries, so by then the page is lost, and the program fails.
const tornMax = 16

var errPageLost = errors.New("a value is damaged: one of its pages is missing")

// useOwnersOfLostPages makes sure that those keys count as named, so that their writes wait for the program.
func (p *Program) useOwnersOfLostPages(space *keyspace.Space) {
	for _, r := range space.Reads() {
		if r.Page && r.Version == 0 {
			p.Use(keyname.Owner(r.Key))
		}
	}
}

// missing says why the results of a program do not count. Keys that it uses without naming them count as named
// from now on.
func (x *source) missing(p *Program, space *keyspace.Space) Unfinished {
	if err := space.Err(); err != nil {
		return Unfinished{Program: p, Why: ReadFailed, Err: err}
	}
	if prefix, any := space.Unlisted(); any {
		return Unfinished{Program: p, Why: NeedsListing, Prefix: prefix}
	}
	if messages := space.Uncounted(); len(messages) > 0 && len(space.Missing()) == 0 {
		return Unfinished{Program: p, Why: NeedsReceivers, Messages: messages}
	}
	if space.Torn() {
		p.Tries++ // the next batch reads all keys at the same time
		if x.batch.Fetched == nil {
			p.torn++
			p.useOwnersOfLostPages(space)
		}
		if p.torn > tornMax {
			return Unfinished{Program: p, Why: ReadFailed, Err: errPageLost}
		}
	}
	for _, name := range space.Missing() {
		p.Use(name)
		if _, busy := x.busy[string(name)]; busy {
			continue
		}
		if x.keys.Shard(name) == p.Shard {
			return Unfinished{Program: p, Why: ShardAway}
		}
		p.Crosses = true
	}
	if p.Crosses {
		return Unfinished{Program: p, Why: UsesOtherGroups}
	}
	return Unfinished{Program: p}
}
