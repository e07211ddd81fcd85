package script

import lua "github.com/yuin/gopher-lua"

const errYield = "attempt to yield across metamethod/C-call boundary"

// coroutineBytes estimates the memory of a new coroutine.
const coroutineBytes = 32 << 10

// openCoroutine opens gopher-lua's coroutine library, and wraps it so that each new coroutine gets a hook.
func (in *interpreter) openCoroutine() {
	l := in.state
	l.Push(l.NewFunction(lua.OpenCoroutine))
	l.Call(0, 1)
	t := l.Get(-1).(*lua.LTable)
	l.Pop(1)
	create, wrap := t.RawGetString("create"), t.RawGetString("wrap")
	t.RawSetString("create", in.function("create", func(c call) int {
		in.installHook(c.newCoroutine(create).(*lua.LState))
		return 1
	}))
	t.RawSetString("wrap", in.function("wrap", func(c call) int {
		in.installHook(c.newCoroutine(wrap).(*lua.LFunction).Upvalues[0].Value().(*lua.LState))
		return 1
	}))
	yield := t.RawGetString("yield").(*lua.LFunction).GFunction
	t.RawSetString("yield", in.function("yield", func(c call) int {
		if c.LState == in.state {
			c.Error(lua.LString(errYield), 0)
		}
		for f := frameOf(c.LState).Parent; f != nil; f = f.Parent {
			if f.Fn.IsG {
				c.Error(lua.LString(errYield), 0)
			}
		}
		return yield(c.LState)
	}))
	t.Metatable = in.lockedMeta
	in.globals.RawSetString("coroutine", t)
}

func (c call) newCoroutine(create lua.LValue) lua.LValue {
	f := c.function(1)
	c.chargeBytes(coroutineBytes)
	c.Push(create)
	c.Push(f)
	c.Call(1, 1)
	return c.Get(-1)
}
