package batches

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/flow/admit"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// A frame is one request with small, independent Redis commands (parts) of many callers. Each runs in memory, as a program
// of its own. It must stay within its own shard, read only a few pages (the records of a large collection), and finish
// within microseconds. Otherwise that command is undone and refused, and the others proceed.

const (
	// framePagesMax is how many pages of collections a command of a frame may read.
	framePagesMax = 64
	// framePagesAfterExcess is the stricter limit for all later commands, once one has exceeded framePagesMax. It
	// bounds the work that is wasted on refused commands.
	framePagesAfterExcess = 4
)

// Frames runs frames of programs in one keyspace.Space.
type Frames struct {
	Env     *Env
	source  keyspace.Source
	shardOf func(name []byte) shardmap.ShardID

	// part is the running command.
	part *leader.Part
	// current wraps the running command as a program. It is reused for each command.
	current Program
	// pagesRead counts the pages that the running command has read.
	pagesRead int
	// changeBytes is the total size of the changes of all commands so far.
	changeBytes int
	interpreter *Interpreter
	// largeKeys has the keys of the commands that have exceeded the page limit. Later commands on these keys are
	// refused at once. Otherwise each of them would run longer than the last, because cached pages do not count against
	// the limit.
	largeKeys map[string]bool
}

// NewFrames prepares to run frames on the keys of a source. now is their time, in unix ms.
func (x *Interpreter) NewFrames(source keyspace.Source, shardOf func([]byte) shardmap.ShardID, now int64,
	memory *admit.Claim) *Frames {
	f := &Frames{source: source, shardOf: shardOf, interpreter: x}
	f.current.isInFrame = true
	f.Env = x.NewEnv(f, now, memory)
	f.Env.Space.Confine(f.allows)
	return f
}

// Load implements keyspace.Source.
func (f *Frames) Load(name []byte) (keyspace.Stored, bool, error) {
	if keyname.IsPage(name) {
		f.pagesRead++
		if f.pagesRead > untimedPagesMax {
			stopwatchOf(f.Env).Start(f.interpreter.Clock, false /* isLong */)
		}
	}
	if f.hasReadTooMuch() || !IsKey(name) {
		return keyspace.Stored{}, false, nil
	}
	return f.source.Load(name)
}

func (f *Frames) hasReadTooMuch() bool {
	if f.pagesRead > framePagesMax {
		return true
	}
	return f.largeKeys != nil && f.pagesRead > framePagesAfterExcess
}

func (f *Frames) isLarge(key []byte) bool { return f.largeKeys[string(key)] }

// rememberLargeKeys adds the keys of the command that has run to f.largeKeys.
func (f *Frames) rememberLargeKeys() {
	if f.largeKeys == nil {
		f.largeKeys = make(map[string]bool)
	}
	for _, key := range f.part.Keys {
		f.largeKeys[string(key)] = true
	}
}

func (f *Frames) allows(name []byte) bool {
	return f.IsDeclared(name) || f.shardOf(name) == shardmap.ShardID(f.part.Shard)
}

// IsDeclared reports whether the running command has declared the given key. f may be nil.
func (f *Frames) IsDeclared(key []byte) bool {
	for i := 0; f != nil && i < len(f.part.Keys); i++ {
		if string(f.part.Keys[i]) == string(key) {
			return true
		}
	}
	return false
}

// Run runs the commands of a frame, and sets its answer.
func (f *Frames) Run(p *Program) {
	answerBytesMax := frame.WriteAnswerBytesMax
	if p.IsReadOnly {
		answerBytesMax = frame.ReadAnswerBytesMax
	}
	answers := make([]byte, 0, 16*len(p.Parts))
	var refusals frame.RefusalTracker
	f.current.Account = p.Account
	for i := range p.Parts {
		f.part = &p.Parts[i]
		f.pagesRead = 0
		f.current.indexInFrame = i
		f.current.Shard = shardmap.ShardID(f.part.Shard)
		f.current.Commands = p.Commands[i : i+1]
		f.current.IsReadOnly = p.IsReadOnly
		f.current.Questions = Questions{}
		if !refusals.Allows(f.part.Head) || f.part.Skipped || len(answers) >= answerBytesMax || !f.runOne() {
			answers = refusals.Refuse(f.part.Head, answers)
			continue
		}
		result := frame.Result{Value: f.current.Answer.Results[0].Value}
		answers = frame.EndAnswer(result.Append(frame.BeginAnswer(answers)), len(answers))
	}
	p.Answer = &machine.Answer{Compared: true, Results: []machine.Result{{Value: answers}}}
}

// runOne runs the current command and keeps its changes. If it returns false, the command has had no effect.
func (f *Frames) runOne() bool {
	space := f.Env.Space
	p := &f.current
	if f.changeBytes > batchChangesMax || space.Memory() > batchMemoryMax {
		return false
	}
	if f.largeKeys != nil && slices.ContainsFunc(f.part.Keys, f.isLarge) {
		return false
	}
	isValid := f.interpreter.Run(p, f.Env) && !p.IsRefused() && space.Published() == 0
	if f.hasReadTooMuch() {
		f.rememberLargeKeys()
	}
	if !isValid || p.size() > batchChangesMax || p.isWriteWithLargeReply() {
		space.Undo()
		return false
	}
	f.changeBytes += p.size()
	space.Keep()
	return true
}

// isWriteWithLargeReply reports whether the program may write, and its reply is too large for a frame.
func (p *Program) isWriteWithLargeReply() bool {
	return !p.IsReadOnly && len(p.Answer.Results[0].Value) > frame.CommandBytesMax
}

// runFrames is Run for a batch of frames.
func (b *Batch) runFrames(interpreter *Interpreter, keys Keys, now int64) (r Result) {
	b.Frames = interpreter.NewFrames(&source{batch: b, keys: keys}, keys.Shard, now, &b.Memory)
	b.prepare(b.Frames.Env, keys)
	b.Frames.Env.Space.Expect(len(b.Programs[0].Parts))
	for i, p := range b.Programs {
		if b.Frames.changeBytes > batchChangesMax/2 {
			r.postpone(b.Programs[i:])
			break
		}
		if p.Begin() {
			b.Frames.Run(p)
			r.DonePrograms = append(r.DonePrograms, p)
		}
	}
	r.Entry = b.buildEntry(b.Frames.Env.Space, r.DonePrograms, keys)
	r.Entry.IsFrameBatch = true
	// Every frame of writes has a sequence number, so r.Entry.Programs is parallel to r.DonePrograms.
	for i, p := range r.DonePrograms {
		shards := make([]shardmap.ShardID, len(p.Parts))
		for j := range p.Parts {
			shards[j] = shardmap.ShardID(p.Parts[j].Shard)
		}
		r.Entry.Programs[i].CommandShards = shards
	}
	return r
}
