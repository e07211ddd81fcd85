package script

import (
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/parse"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
)

// NoScript is the error of EVALSHA if the script was not loaded.
const NoScript = "NOSCRIPT No matching script. Please use EVAL."

const (
	sourceBytesMax = 1 << 20
	nestingMax     = 3000 // of the parsed source; the compiler calls itself for each level
)

// Script is a compiled script. It may be run concurrently.
type Script struct {
	SHA      string // of the source, 40 hex digits
	Source   []byte // must not be changed
	code     *lua.FunctionProto
	header   header
	bytes    int          // about the memory of Source and code
	slowRuns atomic.Int32 // see IsQuick
	apart    atomic.Int32 // so many further calls are not put into frames
}

// Options say how a script runs.
type Options struct {
	Time     time.Duration                // after which the script is ended; 0 means 30 s
	ReadOnly bool                         // as for EVAL_RO: commands that write are errors
	Log      func(level int, text string) // takes what the script logs, from debug (0) to warning (3); may be nil
}

// SHA1Bytes is the length of what SHA1 returns.
const SHA1Bytes = 2 * sha1.Size

// SHA1 returns the name of a source: 40 hex digits.
func SHA1(source []byte) string {
	sum := sha1.Sum(source)
	return hex.EncodeToString(sum[:])
}

// Compile compiles a script. If that fails, fault is the text of the error reply.
func Compile(source string) (s *Script, fault string) {
	if len(source) > sourceBytesMax {
		return nil, reply.Unsupported + "Error compiling script (new function): user_script: the script is longer than 1 MiB"
	}
	h, code, fault := cutHeader(source)
	if fault != "" {
		return nil, "ERR " + fault
	}
	proto, fault := compile(code, "user_script")
	if fault != "" {
		return nil, "ERR Error compiling script (new function): " + fault
	}
	text := []byte(source)
	s = &Script{SHA: SHA1(text), Source: text, code: proto, header: h}
	s.bytes = 2*len(source) + shrink(proto) // The code has copies of the names and strings in the source.
	s.slowRuns.Store(1)                     // nothing is known yet
	return s, ""
}

// ReadOnly reports whether the script has declared that it writes nothing.
func (s *Script) ReadOnly() bool { return s.header.noWrites }

// quickAfter is how many runs in a row must be quick after one that was not, and quickCallsMax how many commands
// such a run may call.
const (
	quickAfter    = 1000
	quickCallsMax = 32
)

// IsQuick reports whether the latest runs of the script have taken only a few thousand steps, and found all their keys.
func (s *Script) IsQuick() bool { return s.slowRuns.Load() <= 0 }

// WasRefused notes that a call of the script was refused in a frame. The next calls had better travel by themselves.
func (s *Script) WasRefused() { s.apart.Store(quickAfter) }

// MayShare reports whether the next call should be in a frame.
func (s *Script) MayShare() bool { return s.apart.Load() <= 0 || s.apart.Add(-1) < 0 }

// noteRun notes whether a run was quick.
func (s *Script) noteRun(quick bool) {
	if !quick {
		s.slowRuns.Store(quickAfter)
	} else if !s.IsQuick() {
		s.slowRuns.Add(-1)
	}
}

// compile compiles Lua code. The fault begins with the name and the line.
func compile(code, name string) (proto *lua.FunctionProto, fault string) {
	defer func() {
		if e := recover(); e != nil {
			proto, fault = nil, name+": the compiler cannot cope with this script"
		}
	}()
	chunk, err := parse.Parse(strings.NewReader(code), name)
	if err != nil {
		return nil, parseFault(err, code, name)
	}
	if nested(reflect.ValueOf(chunk), nestingMax) {
		return nil, name + ": chunk has too many syntax levels"
	}
	proto, err = lua.Compile(chunk, name)
	if err != nil {
		if e := (*lua.CompileError)(nil); errors.As(err, &e) {
			return nil, name + ":" + strconv.Itoa(e.Line) + ": " + e.Message
		}
		return nil, name + ": " + err.Error()
	}
	return proto, ""
}

// parseFault words a syntax error as Lua does.
func parseFault(err error, code, name string) string {
	e := (*parse.Error)(nil)
	if !errors.As(err, &e) {
		return name + ": " + err.Error()
	}
	line, near := e.Pos.Line, e.Token
	if line < 1 || near == "" {
		line, near = 1+strings.Count(strings.TrimRight(code, "\n"), "\n"), "<eof>"
	}
	message := "unexpected symbol"
	switch e.Message {
	case "unterminated string":
		message = "unfinished string"
	case "unterminated multiline string":
		message = "unfinished long string"
	case "invalid multiline comment":
		message = "unfinished long comment"
	case "illegal hexadecimal number":
		message = "malformed number"
	}
	return name + ":" + strconv.Itoa(line) + ": " + message + " near '" + near + "'"
}

// nested reports whether a value is nested more deeply than levels allow.
func nested(v reflect.Value, levels int) bool {
	if levels == 0 {
		return true
	}
	switch v.Kind() {
	case reflect.Interface, reflect.Pointer:
		return !v.IsNil() && nested(v.Elem(), levels)
	case reflect.Slice:
		for i := range v.Len() {
			if nested(v.Index(i), levels) {
				return true
			}
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if nested(v.Field(i), levels-1) {
				return true
			}
		}
	}
	return false
}

// idle are interpreters that run no script. Scripts cannot change what the next one sees.
var idle = sync.Pool{New: func() any { return newInterpreter() }}

// Run runs the script. It keeps args and keys no longer than commands do. undo says that a limit has ended
// the script: nothing of it must stay, so the caller drops its changes. After another error the changes stay,
// as in Redis.
//
// If keys are missing or the space has stopped, Run ends soon. The caller finds that out from the space, as for
// every program.
func (s *Script) Run(env *commands.Env, keys, args [][]byte, o Options) (r reply.Reply, undo bool) {
	if o.ReadOnly && s.header.declared && !s.header.noWrites {
		return reply.Error("ERR Can not execute a script with write flag using *_ro command."), false
	}
	in := idle.Get().(*interpreter)
	o.ReadOnly = o.ReadOnly || s.header.noWrites
	r = in.run(s, env, keys, args, o)
	s.noteRun(in.left == stepsMax && in.calls <= quickCallsMax && in.guesses == 0 && !env.Space.Stopped())
	undo = in.ended != "" && in.ended != errVoid
	if in.clean {
		in.env, in.options = nil, Options{}
		idle.Put(in)
	}
	return r, undo
}
