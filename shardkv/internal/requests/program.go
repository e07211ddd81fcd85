package requests

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"slices"
	"strings"

	flotillav1 "github.com/flotilla-kv/flotilla/api/flotilla/v1"
	"github.com/flotilla-kv/flotilla/internal/base/keyname"
	"github.com/flotilla-kv/flotilla/internal/protocol/limits"
	"github.com/flotilla-kv/flotilla/internal/protocol/wire"
	"github.com/flotilla-kv/flotilla/shardctrler/shardmap"
	"github.com/flotilla-kv/flotilla/shardkv/internal/batches"
	"github.com/flotilla-kv/flotilla/shardkv/internal/machine"
)

// hasRedisCommands reports whether a request has Redis commands.
func hasRedisCommands(q *flotillav1.Request) bool { return len(q.Ops) > 0 && q.Ops[0].GetRun() != nil }

// decodeProgram validates a request with Redis commands. It copies all arguments but the sources of scripts, because a
// queued program outlives its message.
func decodeProgram(q *flotillav1.Request, r Request, sharding shardmap.Sharding) (Request, error) {
	p := &batches.Program{Shard: r.Shard, Spread: q.Spread}
	p.IsReadOnly, p.IsDivisible = true, q.Divisible
	p.IsDryRun = q.Ops[0].GetRun().GetDryRun()
	p.Commands = make([]batches.Command, 0, len(q.Ops))
	if len(q.Otherwise) > 0 {
		return Request{}, fmt.Errorf("a request with Redis commands must not have an otherwise branch")
	}
	// scripts maps the name of a script to the 1-based position of the command that has its source.
	var scripts map[string]int
	// Consecutive commands of the same user share one copy of the name.
	user := ""
	useKey := func(key []byte) error {
		if !batches.IsKey(key) {
			return fmt.Errorf("a key has 1 to %d bytes", limits.KeyBytesMax)
		}
		if keyname.IsAncillary(key) {
			return errors.New(batches.ReservedNameMessage)
		}
		p.AddKey(key)
		return nil
	}
	ranges := checker{sharding: sharding}
	for _, c := range q.Compares {
		if c.GetRange() != nil {
			ranges.shard = wire.CompareShard(c, sharding)
			p.Ranges = append(p.Ranges, machine.TxnPart{Shard: ranges.shard, Compares: []machine.Compare{ranges.count(c)}})
			p.MustRunAlone = true
			continue
		}
		if c.GetTarget() != flotillav1.Compare_VERSION {
			return Request{}, fmt.Errorf("a request with Redis commands can only compare versions and ranges")
		}
		key := append([]byte(nil), c.GetKey()...)
		if err := useKey(key); err != nil {
			return Request{}, err
		}
		p.Bytes += len(key)
		p.Compares = append(p.Compares, machine.VersionIs(key, c.GetVersion()))
	}
	for _, op := range q.Ops {
		run := op.GetRun()
		if run == nil || len(run.GetArgs()) == 0 {
			return Request{}, errMixedOps
		}
		borrowedArg := -1
		traits := batches.TraitsOf(run.GetArgs())
		if traits.Script && !slices.Contains(run.Keys, 1) {
			// Do not copy the script's source. Interpreter.KeepScripts does that if the script is not cached.
			borrowedArg = 1
		}
		args, size := cloneArgs(run.GetArgs(), borrowedArg)
		for _, position := range run.GetKeys() {
			if int(position) >= len(args) {
				return Request{}, fmt.Errorf("a command has no argument %d", position)
			}
		}
		otherKeys, otherBytes := cloneArgs(run.GetOthers(), -1 /* borrowedIndex */)
		size += otherBytes
		if run.GetDatabase() >= keyname.DatabaseCount {
			return Request{}, fmt.Errorf("there is no database %d", run.GetDatabase())
		}
		for key := range keyname.CommandKeys(&flotillav1.Run{Args: args, Keys: run.Keys, Database: run.Database, Others: otherKeys}) {
			if err := useKey(key); err != nil {
				return Request{}, err
			}
		}
		command := batches.Command{Args: args, Database: int(run.GetDatabase()), MustSucceed: run.MustSucceed}
		if err := checkUndoing(run, traits, p.IsDryRun); err != nil {
			return Request{}, err
		}
		if len(run.ReplyDigest) > 0 {
			command.ReplyDigest = new([sha256.Size]byte(run.ReplyDigest))
			size += sha256.Size
		}
		p.HasCheckedCommands = p.HasCheckedCommands || wire.IsCheckedCommand(op)
		if run.User != user {
			user = strings.Clone(run.User)
		}
		command.User = user
		if run.Sender != "" || run.SenderHost != "" {
			command.Sender = &batches.Sender{User: strings.Clone(run.Sender), Host: strings.Clone(run.SenderHost)}
			size += len(run.Sender) + len(run.SenderHost)
		}
		p.UserRevision = max(p.UserRevision, run.UserRevision)
		if once := run.GetOnce(); once != nil {
			var err error
			command.Once, err = decodeOnce(once)
			if err == nil {
				err = useKey(command.Once.Key)
			}
			if err != nil {
				return Request{}, err
			}
			size += len(once.Key) + len(once.Id) + len(once.Digest)
		}
		switch {
		case borrowedArg < 0:
		case traits.NamesScript:
			command.SameScriptAs = scripts[string(args[1])]
			if command.SameScriptAs == 0 {
				return Request{}, fmt.Errorf("no earlier command of the request has the script %.40q", args[1])
			}
		case len(q.Ops) > 1:
			if scripts == nil {
				scripts = make(map[string]int)
			}
			scripts[batches.ScriptName(args[1])] = len(p.Commands) + 1
		}
		p.Commands = append(p.Commands, command)
		p.Bytes += size
		onlyReads := run.GetReads() && command.Once == nil && !mayWrite(run, traits)
		p.IsReadOnly = p.IsReadOnly && (onlyReads || p.IsDryRun)
		p.HasSlowCommand = p.HasSlowCommand || traits.Slow
		p.MayPublish = p.MayPublish || traits.MayPublish
		p.UsesOwner = p.UsesOwner || traits.UsesOwner
	}
	if len(p.Ranges) > 0 && p.IsReadOnly {
		ranges.fail("Redis commands that only read cannot compare a range")
	}
	if ranges.err != nil {
		return Request{}, ranges.err
	}
	p.Bytes += ranges.totalBytes
	if p.Bytes > limits.RequestBytesMax {
		return Request{}, fmt.Errorf("the request has %d bytes: the limit is %d", p.Bytes, limits.RequestBytesMax)
	}
	s := q.Session
	writesInSession := namesSession(s) && !p.IsReadOnly
	if s.GetSeq() != 0 || writesInSession {
		var err error
		p.Session, err = decodeSession(s)
		if err != nil {
			return Request{}, err
		}
	}
	r.Program = p
	r.Bytes = p.Bytes
	return r, nil
}

// mayWrite reports whether a command needs a request that writes, even if its sender has marked it as read-only.
func mayWrite(run *flotillav1.Run, traits batches.Traits) bool {
	isTrial := run.IsTrial && traits.Script
	return traits.Writes && !isTrial
}

// checkUndoing validates the fields with which a command can undo its request.
func checkUndoing(run *flotillav1.Run, traits batches.Traits, isDryRun bool) error {
	switch n := len(run.ReplyDigest); {
	case n != 0 && n != sha256.Size:
		return fmt.Errorf("reply_digest has %d bytes: want a SHA-256 of %d", n, sha256.Size)
	case run.DryRun != isDryRun:
		return errors.New("either all commands of a request have dry_run, or none")
	case isDryRun && (traits.MayPublish || run.Once != nil):
		return errors.New("a dry run cannot have a script, PUBLISH or ONCE")
	case n != 0 && traits.MayPublish && !traits.Script:
		return errors.New("PUBLISH cannot have reply_digest, because its reply is known only after the commit")
	}
	return nil
}

func decodeOnce(o *flotillav1.Once) (*batches.Once, error) {
	switch {
	case len(o.Id) == 0 || len(o.Id) > limits.OnceIDBytesMax || len(o.Digest) != limits.OnceDigestBytes:
		return nil, fmt.Errorf("ONCE needs an ID of 1 to %d bytes and a digest of %d", limits.OnceIDBytesMax, limits.OnceDigestBytes)
	case o.KeepMs < 1 || o.KeepMs > limits.OnceSecondsMax*1000:
		return nil, fmt.Errorf("ONCE keeps a reply for up to %d seconds", limits.OnceSecondsMax)
	case !keyname.CanHavePages(o.Key):
		return nil, errors.New("the name of the first key is too long for ONCE")
	}
	clones, _ := cloneArgs([][]byte{o.Key, o.Id, o.Digest}, -1 /* borrowedIndex */)
	return &batches.Once{Key: clones[0], ID: clones[1], Digest: clones[2], KeepMs: o.KeepMs, IsBlocking: o.Waits, KeepsErrors: o.KeepsErrors}, nil
}

// cloneArgs copies the arguments of a command, except for the one at borrowedIndex. Pass -1 to copy all.
func cloneArgs(args [][]byte, borrowedIndex int) (clone [][]byte, size int) {
	if len(args) == 0 {
		return nil, 0
	}
	copiedBytes := 0
	for i, a := range args {
		size += len(a)
		if i != borrowedIndex {
			copiedBytes += len(a)
		}
	}
	memory := make([]byte, 0, copiedBytes)
	clone = make([][]byte, len(args))
	for i, a := range args {
		if i == borrowedIndex {
			clone[i] = a
			continue
		}
		start := len(memory)
		memory = append(memory, a...)
		clone[i] = memory[start:len(memory):len(memory)]
	}
	return clone, size
}
