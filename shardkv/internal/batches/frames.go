package batches

import (
	"slices"

	"github.com/flotilla-kv/flotilla/internal/base/admit"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/keyspace"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// In a frame, each command is a program of its own. It is refused if it does anything but use a few pages of its own
// shard for a few microseconds.

const (
	// framePagesMax is how many pages of collections a command of a frame may read.
	framePagesMax = 64
	// framePagesAfterExcess replaces it once a command has needed more, because all its work was in vain.
	framePagesAfterExcess = 4
)

// Frames runs frames of programs in one space.
type Frames struct {
	Env     *Env
	source  keyspace.Source
	shardOf func(name []byte) shardmap.ShardID

	part    *leader.Part // that runs
	one     Program      // likewise; its memory is reused
	pages   int          // that it has read
	changes int          // the size of what all commands have changed
	x       *Interpreter
	// large has the keys of the commands that have needed too many pages. Later commands on these keys are refused at
	// once. The space keeps the pages, so each of them would get further, and take longer.
	large map[string]bool
}

// NewFrames prepares to run frames on the keys of a source. now is their time, in unix ms.
func (x *Interpreter) NewFrames(from keyspace.Source, shardOf func([]byte) shardmap.ShardID, now int64,
	c *admit.Claim) *Frames {
	f := &Frames{source: from, shardOf: shardOf, x: x}
	f.one.reuses = true
	f.Env = x.Env(f, now, c)
	f.Env.Space.Confine(f.allows)
	return f
}

// Load implements keyspace.Source.
func (f *Frames) Load(name []byte) (keyspace.Stored, bool, error) {
	if keyname.IsPage(name) {
		f.pages++
	}
	if f.hasReadTooMuch() || !IsKey(name) {
		return keyspace.Stored{}, false, nil
	}
	return f.source.Load(name)
}

func (f *Frames) hasReadTooMuch() bool {
	return f.pages > framePagesMax || f.large != nil && f.pages > framePagesAfterExcess
}

func (f *Frames) isLarge(key []byte) bool { return f.large[string(key)] }

// noteLarge adds the keys of the command that has run to f.large.
func (f *Frames) noteLarge() {
	if f.large == nil {
		f.large = make(map[string]bool)
	}
	for _, key := range f.part.Keys {
		f.large[string(key)] = true
	}
}

func (f *Frames) allows(name []byte) bool {
	return f.Names(name) || f.shardOf(name) == shardmap.ShardID(f.part.Shard)
}

// Names reports whether the command that runs names a key. f may be nil.
func (f *Frames) Names(key []byte) bool {
	for i := 0; f != nil && i < len(f.part.Keys); i++ {
		if string(f.part.Keys[i]) == string(key) {
			return true
		}
	}
	return false
}

// Run runs the commands of a frame, and sets its answer.
func (f *Frames) Run(p *Program) {
	room := frame.WriteAnswersMax
	if p.Reads {
		room = frame.ReadAnswersMax
	}
	answers := make([]byte, 0, 16*len(p.Parts))
	var order frame.Order
	for i := range p.Parts {
		f.part, f.pages = &p.Parts[i], 0
		f.one.Commands, f.one.Reads = p.Commands[i:i+1], p.Reads
		if !order.Allows(f.part.Head) || f.part.Skipped || len(answers) >= room || !f.runOne() {
			answers = order.Refuse(f.part.Head, answers)
			continue
		}
		result := frame.Result{Value: f.one.Answer.Results[0].Value}
		answers = frame.EndAnswer(result.Append(frame.BeginAnswer(answers)), len(answers))
	}
	p.Answer = &machine.Answer{Compared: true, Results: []machine.Result{{Value: answers}}}
}

// runOne runs a command, and keeps its changes. If it returns false, nothing is left of it.
func (f *Frames) runOne() bool {
	space, p := f.Env.Space, &f.one
	if f.changes > changesFull || space.Memory() > memoryFull || f.large != nil && slices.ContainsFunc(f.part.Keys, f.isLarge) {
		return false
	}
	counts := f.x.Run(p, f.Env) && !p.Refused() && space.Published() == 0
	if f.hasReadTooMuch() {
		f.noteLarge()
	}
	if !counts || p.size() > changesFull || !p.Reads && len(p.Answer.Results[0].Value) > frame.CommandBytesMax {
		space.Undo()
		return false
	}
	f.changes += p.size()
	space.Keep()
	return true
}

// runFrames is Run for a batch of frames.
func (b *Batch) runFrames(x *Interpreter, keys Keys, now int64) (r Result) {
	b.Frames = x.NewFrames(&source{batch: b, keys: keys}, keys.Shard, now, &b.Memory)
	b.prepare(b.Frames.Env, keys)
	b.Frames.Env.Space.Expect(len(b.Programs[0].Parts))
	for i, p := range b.Programs {
		if b.Frames.changes > changesFull/2 {
			r.leave(b.Programs[i:])
			break
		}
		if p.Begin() {
			b.Frames.Run(p)
			r.Done = append(r.Done, p)
		}
	}
	r.Entry = b.entry(b.Frames.Env.Space, r.Done, keys)
	r.Entry.OfFrames = true
	for i, p := range r.Done { // each has a number
		shards := make([]shardmap.ShardID, len(p.Parts))
		for j := range p.Parts {
			shards[j] = shardmap.ShardID(p.Parts[j].Shard)
		}
		r.Entry.Programs[i].Commands = shards
	}
	return r
}
