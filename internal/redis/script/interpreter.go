package script

import (
	"context"
	"strconv"

	lua "github.com/yuin/gopher-lua"

	"github.com/flotilla-kv/flotilla/internal/keys/reply"
	"github.com/flotilla-kv/flotilla/internal/redis/commands"
)

// interpreter runs scripts, one at a time. All tables that outlive a script are locked (read-only), so that a script
// cannot affect later ones.
type interpreter struct {
	state   *lua.LState
	globals *lua.LTable
	// globalMeta is the metatable of globals. It raises the error for undefined globals, and marks the table as locked.
	globalMeta *lua.LTable
	// lockedMeta is the metatable that marks other tables as locked.
	lockedMeta *lua.LTable
	// ipairsIterator is the iterator function that Lua's ipairs returns.
	ipairsIterator *lua.LFunction

	// The remaining fields are reset for each script.
	limits
	// coroutines has those of the script that have not ended, by their stacks.
	coroutines map[*lua.LState]*coroutine
	env        *commands.Env
	options    Options
	caller     Caller
	random     random48
	resp3      bool
	json       jsonOptions
	// reusable is true if the last script succeeded. Only then may another script run here.
	reusable bool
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
		// Leave room for calls that the hook does not see, such as pcall(pcall, f).
		CallStackSize:    callsMax + 1000,
		RegistrySize:     512,
		RegistryGrowStep: 1024,
		RegistryMaxSize:  registersMax,
	})}
	l := in.state
	in.globals = l.G.Global
	in.lockedMeta = l.NewTable()
	in.globalMeta = l.NewTable()
	in.ipairsIterator = in.function("?", ipairsNext)
	in.coroutines = make(map[*lua.LState]*coroutine)
	in.installHook(l)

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
	in.globalMeta.Metatable = in.lockedMeta
	in.globals.Metatable = in.globalMeta
	return in
}

// open registers a library as a read-only global table.
func (in *interpreter) open(name string, functions library) *lua.LTable {
	t := in.state.CreateTable(0, len(functions))
	for name, f := range functions {
		t.RawSetString(name, in.function(name, f))
	}
	t.Metatable = in.lockedMeta
	in.globals.RawSetString(name, t)
	return t
}

// function wraps a library function as a Lua function.
func (in *interpreter) function(name string, f function) *lua.LFunction {
	return in.state.NewFunction(func(l *lua.LState) int { return f(call{l, in, name}) })
}

// isLocked reports whether scripts must not change a table.
func (in *interpreter) isLocked(t *lua.LTable) bool {
	return t.Metatable == in.lockedMeta || t.Metatable == in.globalMeta
}

// installHook makes a coroutine call a hook before each instruction.
func (in *interpreter) installHook(l *lua.LState) {
	l.SetContext(&hook{Context: context.Background(), in: in, state: l})
}

func (in *interpreter) run(s *Script, env *commands.Env, keys, args [][]byte, o Options) reply.Reply {
	in.env = env
	in.options = o
	in.limits = newLimits(o.Time)
	in.random = random48{}
	in.resp3 = false
	in.reusable = false
	in.json = defaultJSON
	in.random.seed(env.Random.Uint32())
	defer in.endCoroutines(measurement{})
	in.globals.RawSetString("KEYS", in.strings(keys))
	in.globals.RawSetString("ARGV", in.strings(args))

	l := in.state
	l.Env = in.globals
	l.Push(l.NewFunctionFromProto(s.code))
	location := ""
	err := protect(l, 0, 1, func(e lua.LValue) lua.LValue {
		location = in.failureLocation()
		return e
	})
	var r reply.Reply
	var fault string
	if in.stopReason == "" && err == nil {
		r, fault = in.toReply(l.Get(-1))
		l.SetTop(0)
	}
	switch {
	case in.stopReason != "":
		return reply.Error(reply.UnsupportedPrefix + in.stopReason + ", so it was ended and has no effect. script: " + s.SHA)
	case err != nil:
		if location != "" {
			location = " script: " + s.SHA + ", on @" + location + "."
		}
		return reply.Error(errorText(err) + location)
	case fault != "":
		return reply.Error("ERR " + fault)
	}
	in.reusable = true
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

// failureLocation returns the source name and line of the innermost Lua function on the call stack.
func (in *interpreter) failureLocation() string {
	for f := frameOf(in.state); f != nil; f = f.Parent {
		if !f.Fn.IsG && f.Pc > 0 {
			return locationOf(f)
		}
	}
	return ""
}

// locationOf returns the source name and line of a frame's current instruction.
func locationOf(f *frame) string {
	return f.Fn.Proto.SourceName + ":" + strconv.Itoa(f.Fn.Proto.DbgSourcePositions[max(f.Pc-1, 0)])
}

// errorText returns the error reply for a value that a script has raised: a string, or a table with the field "err".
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
