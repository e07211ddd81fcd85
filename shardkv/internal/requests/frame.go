package requests

import (
	"bytes"
	"errors"
	"slices"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/keys/access"
	"github.com/flotilla-kv/flotilla/internal/protocol/frame"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/leader"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// Frame is a validated frame: small commands of many callers in one request. Commands that are invalid or not
// permitted are marked as skipped. The client resends skipped commands individually, and gets the actual error then.
type Frame struct {
	Kind frame.Kind
	// Commands holds the encoded commands. If Write is set, they may share memory with the request. Otherwise they are
	// a copy.
	Commands []byte
	// Write is the log command for a frame of write operations, and nil for other frames.
	Write *machine.Frame
	// OpsLevel is the highest feature level that one of its operations needs.
	OpsLevel uint32
}

// decodeFrame validates a request with a frame. u is the caller's user, nil if the caller is a node.
func decodeFrame(q *flotillav1.Request, r Request, sharding shardmap.Sharding, u *access.User) (Request, error) {
	kind, n := frame.Check(q.Frame, sharding.Shards)
	hasOtherFields := len(q.Ops)+len(q.Otherwise)+len(q.Compares)+len(q.Programs) > 0 || q.Txn != nil || q.Outcome != nil
	switch {
	case n == 0:
		return Request{}, errors.New("the frame is malformed or too large")
	case hasOtherFields || q.Spread || q.Follower || q.Consistency != flotillav1.Consistency_LINEARIZABLE:
		return Request{}, errors.New("a request with a frame must have nothing else")
	case kind&frame.Writes != 0 && q.Session.GetSeq() == 0:
		return Request{}, errors.New("a frame of writes needs a session and a sequence number")
	}
	var session machine.Session
	if kind&frame.Writes != 0 {
		var err error
		session, err = decodeSession(q.Session)
		if err != nil {
			return Request{}, err
		}
	}
	f := &Frame{Kind: kind, Commands: q.Frame}
	r.Frame = f
	r.Bytes = len(q.Frame)
	if kind != frame.Writes {
		f.Commands = bytes.Clone(q.Frame)
	}
	if kind&frame.Programs != 0 {
		r.Form = FrameOfPrograms
		r.Program = f.decodePrograms(n, sharding, u)
		r.Program.Shard = r.Shard
		r.Program.Session = session
		return r, nil
	}
	f.skipInvalid(sharding, u)
	if kind == frame.Writes {
		f.Write = &machine.Frame{Shard: r.Shard, Session: session, Commands: f.Commands}
	}
	return r, nil
}

// skipInvalid marks the invalid and forbidden commands in a frame of operations as skipped.
func (f *Frame) skipInvalid(sharding shardmap.Sharding, u *access.User) {
	var invalidPositions []int
	ops := make([]machine.Op, 0, 1)
	for i, c := range frame.Commands(f.Commands) {
		var ok bool
		ops, ok = machine.AppendOps(ops[:0], c)
		if !ok || !matchesHead(c, ops, sharding) || !permits(u, c) {
			invalidPositions = append(invalidPositions, i)
			continue
		}
		f.OpsLevel = max(f.OpsLevel, machine.LevelOf(ops))
	}
	if invalidPositions == nil {
		return
	}
	// Modify a copy, because the sender may reuse the frame for a retry.
	f.Commands = bytes.Clone(f.Commands)
	for i, c := range frame.Commands(f.Commands) {
		if _, isInvalid := slices.BinarySearch(invalidPositions, i); isInvalid {
			c.Skip()
		}
	}
}

// matchesHead reports whether a command's operations agree with the shard and the kind in its header.
func matchesHead(c frame.Command, ops []machine.Op, sharding shardmap.Sharding) bool {
	for i := range ops {
		o := &ops[i]
		if !isKeyInShard(o.Key, c.Shard, sharding) {
			return false
		}
		if c.Kind&frame.Writes == 0 && !o.IsReadOnly() {
			return false
		}
	}
	return true
}

// isKeyInShard reports whether key is a valid client key that belongs to the given shard.
func isKeyInShard(key []byte, shard uint32, sharding shardmap.Sharding) bool {
	return batches.IsKey(key) && !keyname.IsHidden(key) && sharding.Shard(key) == shardmap.ShardID(shard)
}

func permits(u *access.User, c frame.Command) bool {
	if u == nil || u.Unrestricted() {
		return true
	}
	ops, ok := wire.AppendOps(nil, c)
	return ok && permitAll(u, nil, ops) == nil
}

// decodePrograms decodes a frame of Redis commands. The result shares memory with f.Commands.
func (f *Frame) decodePrograms(commandCount int, sharding shardmap.Sharding, u *access.User) *batches.Program {
	p := &batches.Program{Commands: make([]batches.Command, commandCount), Bytes: len(f.Commands)}
	p.IsReadOnly = f.Kind&frame.Writes == 0
	p.Parts = make([]leader.Part, commandCount)
	p.Keys = make([][]byte, 0, commandCount)
	var run flotillav1.Run
	// The argument lists of many commands share one allocation.
	var args [][]byte
	positions := make([]uint32, 1, 8)
	for i, c := range frame.Commands(f.Commands) {
		if cap(args)-len(args) < typicalArgsMax {
			args = make([][]byte, 0, typicalArgsMax*min(commandCount-i, 64))
		}
		// Let the decoder append to our buffers. It would reallocate an empty Keys, so Keys starts with a dummy
		// element.
		run = flotillav1.Run{Args: args[len(args):], Keys: positions[:1]}
		err := run.UnmarshalVTUnsafe(c.Body)
		run.Keys = run.Keys[1:]
		args = run.Args
		run.Args = slices.Clip(run.Args)
		if u != nil {
			// Only nodes may act on behalf of another user.
			run.User = ""
			run.UserRevision = 0
		}
		p.Parts[i] = leader.Part{Head: c.Head, Skipped: true}
		p.Commands[i].Args = noArgs
		if err == nil && !c.IsSkipped() && (u == nil || u.Unrestricted() || permitRun(u, &run) == nil) {
			addPart(p, i, &run, sharding)
		}
	}
	return p
}

// typicalArgsMax is enough arguments for most commands.
const typicalArgsMax = 6

// noArgs are the arguments of a command that is skipped.
var noArgs = [][]byte{nil}

// addPart stores a command as part i of a frame. An invalid or slow command stays marked as skipped.
func addPart(p *batches.Program, i int, run *flotillav1.Run, sharding shardmap.Sharding) {
	if len(run.Args) == 0 || len(run.Keys) == 0 || len(run.Others) > 0 || run.Database >= keyname.DatabaseCount {
		return
	}
	if run.MustSucceed || run.DryRun || len(run.ReplyDigest) > 0 {
		return
	}
	traits := batches.TraitsOf(run.Args)
	part := &p.Parts[i]
	if !traits.Quick || traits.NamesScript {
		return
	}
	if p.IsReadOnly && (mayWrite(run, traits) || run.Once != nil) {
		return
	}
	command := batches.Command{Args: run.Args, Database: int(run.Database), User: run.User}
	keys := p.Keys
	for _, position := range run.Keys {
		if int(position) >= len(run.Args) {
			return
		}
		if traits.Script && position == 1 {
			return
		}
		keys = append(keys, keyname.InDatabase(command.Database, run.Args[position]))
	}
	if run.Once != nil {
		var err error
		command.Once, err = decodeOnce(run.Once)
		if err != nil {
			return
		}
		keys = append(keys, command.Once.Key)
	}
	commandKeys := slices.Clip(keys[len(p.Keys):])
	if slices.ContainsFunc(commandKeys, func(key []byte) bool { return !isKeyInShard(key, part.Shard, sharding) }) {
		return
	}
	part.Keys = commandKeys
	part.Skipped = false
	p.Commands[i] = command
	p.Keys = keys
	p.UserRevision = max(p.UserRevision, run.UserRevision)
}

// MoveResultToFrame turns the response to a frame into its wire form: it moves the single result's value to r.Frame.
func MoveResultToFrame(r *flotillav1.Response) {
	if len(r.Results) == 1 {
		r.Frame = r.Results[0].Value
		r.Results = nil
	}
}

// NarrowToCommand rewrites the response to an outcome query for a frame, so that it describes only one of the frame's
// commands. The parameter command is the 1-based position of that command.
func NarrowToCommand(r *flotillav1.Response, command int) {
	if r.Outcome != flotillav1.OutcomeState_APPLIED || len(r.Results) != 1 {
		return
	}
	_, rest, _ := frame.CutAnswers(r.Results[0].Value, command-1)
	answer, _, _ := frame.CutAnswer(rest)
	r.Results, _ = wire.AppendResults(nil, answer)
	if len(r.Results) == 0 {
		r.Outcome = flotillav1.OutcomeState_NOT_APPLIED
		r.Compared = false
	}
}
