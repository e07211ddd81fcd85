package requests

import (
	"bytes"
	"errors"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/frame"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/base/wire"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Frame is a validated frame. Commands that are wrong, or that their user may not run, are skipped. Their callers get
// the error when they send them again.
type Frame struct {
	Kind     frame.Kind
	Commands []byte         // has its own memory, unless it is in Write
	Write    *machine.Frame // nil unless it has operations that write
}

// decodeFrame validates a request with a frame. u is the caller's user, nil if the caller is a node.
func decodeFrame(q *flotillav1.Request, r Request, shards int, u *access.User) (Request, error) {
	kind, n := frame.Check(q.Frame, shards)
	others := len(q.Ops)+len(q.Otherwise)+len(q.Compares)+len(q.Programs) > 0 || q.Txn != nil || q.Outcome != nil
	switch {
	case n == 0:
		return Request{}, errors.New("the frame is malformed or too large")
	case others || q.Spread || q.Follower || q.Consistency != flotillav1.Consistency_LINEARIZABLE:
		return Request{}, errors.New("a request with a frame must have nothing else")
	case kind&frame.Writes != 0 && q.Session.GetSeq() == 0:
		return Request{}, errors.New("a frame of writes needs a number")
	}
	var session machine.Session
	if kind&frame.Writes != 0 {
		var err error
		if session, err = decodeSession(q.Session); err != nil {
			return Request{}, err
		}
	}
	f := &Frame{Kind: kind, Commands: q.Frame}
	r.Frame, r.Bytes = f, len(q.Frame)
	if kind != frame.Writes {
		f.Commands = bytes.Clone(q.Frame)
	}
	if kind&frame.Programs != 0 {
		r.Program = f.program(n, shards, u)
		r.Program.Shard, r.Program.Session = r.Shard, session
		return r, nil
	}
	f.skipUnfit(shards, u)
	if kind == frame.Writes {
		f.Write = &machine.Frame{Shard: r.Shard, Session: session, Commands: f.Commands}
	}
	return r, nil
}

// skipUnfit checks the commands of a frame of operations.
func (f *Frame) skipUnfit(shards int, u *access.User) {
	var unfit []int
	ops := make([]machine.Op, 0, 1)
	for i, c := range frame.All(f.Commands) {
		var ok bool
		if ops, ok = machine.AppendOps(ops[:0], c); !ok || !fits(c, ops, shards) || !permits(u, c) {
			unfit = append(unfit, i)
		}
	}
	if unfit == nil {
		return
	}
	f.Commands = bytes.Clone(f.Commands) // the sender may send it again
	for i, c := range frame.All(f.Commands) {
		if _, is := slices.BinarySearch(unfit, i); is {
			c.Skip()
		}
	}
}

// fits reports whether a command's operations are those of its head.
func fits(c frame.Command, ops []machine.Op, shards int) bool {
	for i := range ops {
		if o := &ops[i]; !isKeyIn(o.Key, c.Shard, shards) || c.Kind&frame.Writes == 0 && !o.Reads() {
			return false
		}
	}
	return true
}

// isKeyIn reports whether clients can use a key, and whether it is in a shard.
func isKeyIn(key []byte, shard uint32, shards int) bool {
	return batches.IsKey(key) && !keyname.Hidden(key) && shardmap.Shard(key, shards) == shardmap.ShardID(shard)
}

func permits(u *access.User, c frame.Command) bool {
	if u == nil || u.Unrestricted() {
		return true
	}
	ops, ok := wire.AppendOps(nil, c)
	return ok && permitAll(u, nil, ops) == nil
}

// program decodes a frame of n programs. They share its memory.
func (f *Frame) program(n, shards int, u *access.User) *batches.Program {
	p := &batches.Program{Commands: make([]batches.Command, n), Bytes: len(f.Commands)}
	p.Reads, p.Parts, p.Keys = f.Kind&frame.Writes == 0, make([]leader.Part, n), make([][]byte, 0, n)
	var run flotillav1.Run
	var args [][]byte // the arguments of many commands share their memory
	positions := make([]uint32, 1, 8)
	for i, c := range frame.All(f.Commands) {
		if cap(args)-len(args) < argsLikely {
			args = make([][]byte, 0, argsLikely*min(n-i, 64))
		}
		// The decoder appends to both lists, but replaces one of numbers that is empty.
		run = flotillav1.Run{Args: args[len(args):], Keys: positions[:1]}
		err := run.UnmarshalVTUnsafe(c.Body)
		run.Keys, args = run.Keys[1:], run.Args
		run.Args = slices.Clip(run.Args)
		if u != nil {
			run.User, run.UserRevision = "", 0 // only nodes may name a user
		}
		p.Parts[i] = leader.Part{Head: c.Head, Skipped: true}
		p.Commands[i].Args = noArgs
		if err == nil && !c.IsSkipped() && (u == nil || u.Unrestricted() || permitRun(u, &run) == nil) {
			addPart(p, i, &run, shards)
		}
	}
	return p
}

// argsLikely is how many arguments most commands have at most.
const argsLikely = 6

// noArgs are the arguments of a command that is skipped.
var noArgs = [][]byte{nil}

// addPart makes a command part i of a frame, unless it is wrong or may take long.
func addPart(p *batches.Program, i int, run *flotillav1.Run, shards int) {
	if len(run.Args) == 0 || len(run.Keys) == 0 || len(run.Others) > 0 || run.Database >= keyname.Databases {
		return
	}
	traits, part := batches.TraitsOf(run.Args), &p.Parts[i]
	if !traits.Quick || traits.ByName || p.Reads && (traits.Writes || run.Once != nil) {
		return
	}
	command := batches.Command{Args: run.Args, Database: int(run.Database), User: run.User}
	keys := p.Keys
	for _, at := range run.Keys {
		if int(at) >= len(run.Args) || traits.Script && at == 1 {
			return
		}
		keys = append(keys, keyname.In(command.Database, run.Args[at]))
	}
	if run.Once != nil {
		var err error
		if command.Once, err = decodeOnce(run.Once); err != nil {
			return
		}
		keys = append(keys, command.Once.Key)
	}
	own := slices.Clip(keys[len(p.Keys):])
	if slices.ContainsFunc(own, func(key []byte) bool { return !isKeyIn(key, part.Shard, shards) }) {
		return
	}
	part.Keys, part.Skipped = own, false
	p.Commands[i], p.Keys, p.UserRevision = command, keys, max(p.UserRevision, run.UserRevision)
}

// AsFrame turns the response to a frame into its wire form.
func AsFrame(r *flotillav1.Response) {
	if len(r.Results) == 1 {
		r.Frame, r.Results = r.Results[0].Value, nil
	}
}

// OfCommand turns the outcome of a frame into that of one of its commands, counted from 1.
func OfCommand(r *flotillav1.Response, command int) {
	if r.Outcome != flotillav1.OutcomeState_APPLIED || len(r.Results) != 1 {
		return
	}
	_, rest, _ := frame.CutAnswers(r.Results[0].Value, command-1)
	answer, _, _ := frame.CutAnswer(rest)
	if r.Results, _ = wire.AppendResults(nil, answer); len(r.Results) == 0 {
		r.Outcome, r.Compared = flotillav1.OutcomeState_NOT_APPLIED, false
	}
}
