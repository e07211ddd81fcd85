package script

import (
	"crypto/sha1"
	"encoding/hex"
	"sync"
	"sync/atomic"
	"time"

	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/ast"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
	"github.com/flotilla-kv/flotilla/internal/redis/script/compiler"
)

// ErrNoScript is the error of EVALSHA if the script was not loaded.
const ErrNoScript = "NOSCRIPT No matching script. Please use EVAL."

const sourceBytesMax = 1 << 20

// Script is a compiled script. It may be run concurrently.
type Script struct {
	// SHA is the SHA1 of the source, as 40 hex digits.
	SHA string
	// Source must not be modified.
	Source []byte
	code   *lua.FunctionProto
	header header
	// bytes estimates the memory of Source and code.
	bytes int
	// quickRunsNeeded is how many more quick runs are needed before IsQuick returns true.
	quickRunsNeeded atomic.Int32
	// soloCallsLeft is how many more calls must be sent by themselves; see MayShare.
	soloCallsLeft atomic.Int32
	trials        Trials
}

// Options say how a script runs.
type Options struct {
	// Time is the limit on the running time. 0 means 30 seconds.
	Time time.Duration
	// ReadOnly makes write commands fail, as for EVAL_RO.
	ReadOnly bool
	// Log, if set, receives the script's log messages. Levels range from debug (0) to warning (3).
	Log func(level int, text string)
}

// SHA1Bytes is the length of what SHA1 returns.
const SHA1Bytes = 2 * sha1.Size

// SHA1 returns the digest that identifies a script, as 40 hex digits.
func SHA1(source []byte) string {
	sum := sha1.Sum(source)
	return hex.EncodeToString(sum[:])
}

// Compile compiles a script. If that fails, fault is the text of the error reply.
func Compile(source string) (s *Script, fault string) {
	if len(source) > sourceBytesMax {
		return nil, reply.UnsupportedPrefix + "Error compiling script (new function): user_script: the script is longer than 1 MiB"
	}
	h, code, fault := cutHeader(source)
	if fault != "" {
		return nil, "ERR " + fault
	}
	proto, chunk, fault := compile(code, "user_script")
	if fault != "" {
		return nil, "ERR Error compiling script (new function): " + fault
	}
	text := []byte(source)
	s = &Script{SHA: SHA1(text), Source: text, code: proto, header: h}
	s.trials.isUseless = alwaysWrites(chunk)
	// The source counts twice, because the code has copies of its names and strings.
	s.bytes = 2*len(source) + compiler.CodeBytes(proto)
	// A new script counts as slow until its first quick run.
	s.quickRunsNeeded.Store(1)
	return s, ""
}

// ReadOnly reports whether the script has declared that it writes nothing.
func (s *Script) ReadOnly() bool { return s.header.noWrites }

// After a slow run, a script needs recoveryRuns consecutive quick runs to count as quick again. A quick run calls at
// most quickCallsMax commands.
const (
	recoveryRuns  = 1000
	quickCallsMax = 32
)

// IsQuick reports whether the latest runs of the script were quick: each took only a few thousand steps, called few
// commands, and needed no key that was not loaded yet.
func (s *Script) IsQuick() bool { return s.quickRunsNeeded.Load() <= 0 }

// WasRefused records that a group has refused to run the script in a request that it shares with other callers. The
// next recoveryRuns calls are then sent by themselves.
func (s *Script) WasRefused() { s.soloCallsLeft.Store(recoveryRuns) }

// MayShare reports whether the next call may share a request with the small commands of many other callers. (The client
// calls such a request a frame.) After WasRefused, each use of MayShare counts as one of the calls that are sent alone.
func (s *Script) MayShare() bool { return s.soloCallsLeft.Load() <= 0 || s.soloCallsLeft.Add(-1) < 0 }

// noteRun records whether a run was quick.
func (s *Script) noteRun(wasQuick bool) {
	if !wasQuick {
		s.quickRunsNeeded.Store(recoveryRuns)
	} else if !s.IsQuick() {
		s.quickRunsNeeded.Add(-1)
	}
}

// compile compiles Lua code. fault is an error message that begins with the chunk name and the line.
func compile(code, name string) (proto *lua.FunctionProto, chunk []ast.Stmt, fault string) {
	chunk, err := compiler.Parse(code)
	if err == nil {
		proto, err = compiler.Generate(chunk, name)
	}
	if err != nil {
		return nil, nil, name + ":" + err.Error()
	}
	return proto, chunk, ""
}

// idleInterpreters is a pool of interpreters. Reusing them is safe, because a script cannot change what the next one
// sees.
var idleInterpreters = sync.Pool{New: func() any { return newInterpreter() }}

// Run runs the script. It retains keys and args no longer than a command would. If the result undo is true, a limit has
// stopped the script, and the caller must drop its changes. After any other error the changes stay, as in Redis.
//
// Run may return early if it needs keys that env.Space has not loaded, or if env.Space has stopped. The reply then means
// nothing. As after any command, the caller must check env.Space for these conditions.
func (s *Script) Run(env *commands.Env, keys, args [][]byte, o Options) (r reply.Reply, undo bool) {
	return Caller{}.Run(s, env, keys, args, o)
}

// Caller holds what the leader of a group adds to Options. It is a separate type, because Options is public.
type Caller struct {
	// Questions belongs to the script's program. If it is nil, commands about the server are refused.
	Questions *Questions
	// IsTrial makes the script end with reply.TrialEnd instead of writing or reaching a limit; see trials.go. It does not
	// apply to a read-only script.
	IsTrial bool
}

// Run is like Script.Run. The reply also means nothing if c.Questions has open questions afterwards.
func (c Caller) Run(s *Script, env *commands.Env, keys, args [][]byte, o Options) (r reply.Reply, undo bool) {
	if o.ReadOnly && s.header.hasShebang && !s.header.noWrites {
		return reply.Error("ERR Can not execute a script with write flag using *_ro command."), false
	}
	in := idleInterpreters.Get().(*interpreter)
	o.ReadOnly = o.ReadOnly || s.header.noWrites
	c.IsTrial = c.IsTrial && !o.ReadOnly
	if c.IsTrial {
		o.Time = trialTimeMax
	}
	if q := c.Questions; q != nil {
		random, now := env.Random, env.Time
		defer func() { env.Random, env.Time = random, now }()
		env.Random = q.reruns.randomFor(env)
		if q.rounds > 0 && now != nil {
			env.Time = q.reruns.record(now)
		}
	}
	in.caller = c
	r = in.run(s, env, keys, args, o)
	if c.IsTrial && in.stopReason != "" && in.stopReason != errAbandoned {
		return reply.TrialEnd(), false
	}
	s.noteRun(in.stepsLeft == stepsMax && in.calls <= quickCallsMax && in.speculativeCalls == 0 && !env.Space.Stopped())
	undo = in.stopReason != "" && in.stopReason != errAbandoned
	if in.reusable {
		in.env = nil
		in.options = Options{}
		in.caller = Caller{}
		idleInterpreters.Put(in)
	}
	return r, undo
}
