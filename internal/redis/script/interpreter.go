package script

import (
	"context"
	"strconv"

	lua "github.com/yuin/gopher-lua"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
)

// interpreter runs one script after another. All that a script can reach and that outlives it is locked, so
// that it leaves no trace.
type interpreter struct {
	state      *lua.LState
	globals    *lua.LTable
	globalMeta *lua.LTable    // raises the error about unknown globals; also marks globals as locked
	locked     *lua.LTable    // the metatable of locked tables
	ipairs     *lua.LFunction // the iterator of ipairs

	// Of the script that runs:
	limits
	threads []*watch // of all coroutines that it has made
	env     *commands.Env
	options Options
	random  random48
	resp3   bool
	json    jsonOptions
	clean   bool // the interpreter can be used again
}

const errReadonly = "Attempt to modify a readonly table"

// A library is a table of functions.
type (
	library  map[string]function
	function func(c call) int
)

func newInterpreter() *interpreter {
	in := &interpreter{state: lua.NewState(lua.Options{
		SkipOpenLibs:        true,
		MinimizeStackMemory: true,
		CallStackSize:       callsMax + 1000, // calls that the watch does not see, such as pcall(pcall, f)
		RegistrySize:        512,
		RegistryGrowStep:    1024,
		RegistryMaxSize:     registersMax,
	})}
	l := in.state
	in.globals = l.G.Global
	in.locked, in.globalMeta = l.NewTable(), l.NewTable()
	in.ipairs = in.function("?", ipairsNext)
	in.watch(l)

	in.openBase()
	in.openString()
	in.openTable()
	in.openMath()
	in.openRedis()
	in.open("bit", bitLibrary)
	in.open("struct", structLibrary)
	in.openJSON()
	in.openMsgpack()

	in.globalMeta.RawSetString("__index", in.function("?", func(c call) int {
		c.fail("Script attempted to access nonexistent global variable '" + lua.LVAsString(c.Get(2)) + "'")
		return 0
	}))
	in.globalMeta.Metatable = in.locked
	in.globals.Metatable = in.globalMeta
	return in
}

// open makes a library a global that scripts cannot change.
func (in *interpreter) open(name string, functions library) *lua.LTable {
	t := in.state.CreateTable(0, len(functions))
	for name, f := range functions {
		t.RawSetString(name, in.function(name, f))
	}
	t.Metatable = in.locked
	in.globals.RawSetString(name, t)
	return t
}

// function makes a Lua function of ours.
func (in *interpreter) function(name string, f function) *lua.LFunction {
	return in.state.NewFunction(func(l *lua.LState) int { return f(call{l, in, name}) })
}

// isLocked reports whether scripts must not change a table.
func (in *interpreter) isLocked(t *lua.LTable) bool {
	return t.Metatable == in.locked || t.Metatable == in.globalMeta
}

// watch has the instructions of a coroutine watched.
func (in *interpreter) watch(l *lua.LState) {
	w := &watch{Context: context.Background(), in: in, state: l}
	in.threads = append(in.threads, w)
	l.SetContext(w)
}

func (in *interpreter) run(s *Script, env *commands.Env, keys, args [][]byte, o Options) reply.Reply {
	in.env, in.options, in.limits = env, o, newLimits(o.Time)
	in.random, in.resp3, in.clean, in.json = random48{}, false, false, defaultJSON
	in.random.seed(env.Random.Uint32())
	in.threads = in.threads[:1]
	in.globals.RawSetString("KEYS", in.strings(keys))
	in.globals.RawSetString("ARGV", in.strings(args))

	l := in.state
	l.Env = in.globals
	l.Push(l.NewFunctionFromProto(s.code))
	where := ""
	err := protect(l, 0, 1, func(e lua.LValue) lua.LValue {
		where = in.whereFailed()
		return e
	})
	var r reply.Reply
	var fault string
	if in.ended == "" && err == nil {
		r, fault = in.toReply(l.Get(-1))
		l.SetTop(0)
	}
	switch {
	case in.ended != "":
		return reply.Error(reply.Unsupported + in.ended + ", so it was ended and has no effect. script: " + s.SHA)
	case err != nil:
		if where != "" {
			where = " script: " + s.SHA + ", on @" + where + "."
		}
		return reply.Error(errorText(err) + where)
	case fault != "":
		return reply.Error("ERR " + fault)
	}
	in.clean = len(in.threads) == 1
	return r
}

func (in *interpreter) strings(list [][]byte) *lua.LTable {
	t := in.state.CreateTable(len(list), 0)
	for _, b := range list {
		in.env.Space.Handles(len(b))
		t.Append(lua.LString(b))
	}
	return t
}

// whereFailed is the source and the line of the Lua function that runs, or has called the one that runs.
func (in *interpreter) whereFailed() string {
	for f := frameOf(in.state); f != nil; f = f.Parent {
		if !f.Fn.IsG && f.Pc > 0 {
			return placeOf(f)
		}
	}
	return ""
}

// placeOf is the source and the line of the instruction that a Lua function runs.
func placeOf(f *frame) string {
	return f.Fn.Proto.SourceName + ":" + strconv.Itoa(f.Fn.Proto.DbgSourcePositions[max(f.Pc-1, 0)])
}

// errorText is the reply for what a script has raised: a text, or a table with a text in the field "err".
func errorText(err error) string {
	e, ok := err.(*lua.ApiError)
	if !ok {
		return "ERR " + err.Error()
	}
	t, ok := e.Object.(*lua.LTable)
	if !ok {
		return "ERR " + textOf(e.Object)
	}
	if text, ok := t.RawGetString("err").(lua.LString); ok {
		return string(text)
	}
	return "ERR unknown error"
}
