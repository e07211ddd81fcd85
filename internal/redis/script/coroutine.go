package script

import (
	"iter"
	"unsafe"

	lua "github.com/yuin/gopher-lua"
)

// The coroutines of gopher-lua lose values and errors. So each of ours is a plain call on a stack of its own, which a Go
// coroutine suspends. So a goroutine must not lock or unlock its thread while it runs a script.

var coroutineLibrary = library{
	"create": coroutineCreate, "resume": coroutineResume, "running": coroutineRunning, "status": coroutineStatus,
	"wrap": coroutineWrap, "yield": coroutineYield,
}

// coroutineBytes estimates the memory of a coroutine, excluding its stack.
const coroutineBytes = 24 << 10

// coroutine is a coroutine that has not ended. It passes values at the top of its stack.
type coroutine struct {
	state *lua.LState
	// status is "suspended", "running" or "normal".
	status string
	// depth is the number of coroutines that wait for this one, including the script itself.
	depth int
	// next, stop and yield switch to and from the goroutine. They are nil until the first resume.
	next  func() (struct{}, bool)
	stop  func()
	yield func(struct{}) bool
	// err is the error with which the coroutine has ended.
	err error
}

func (c call) newCoroutine() *lua.LState {
	f, isFunction := c.Get(1).(*lua.LFunction)
	if !isFunction || f.IsG {
		c.failArg(1, "Lua function expected")
	}
	c.chargeBytes(coroutineBytes)
	l, cancel := c.NewThread()
	cancel()
	c.in.installHook(l)
	l.Push(f)
	c.in.coroutines[l] = &coroutine{state: l, status: "suspended"}
	return l
}

func coroutineCreate(c call) int { return c.results(c.newCoroutine()) }

func coroutineWrap(c call) int {
	l := c.newCoroutine()
	wrapper := c.in.function("?", func(c call) int {
		results, fault := c.resume(l, c.GetTop())
		switch {
		case fault == nil:
		case isText(fault):
			c.fail(textOf(fault))
		default:
			c.Error(fault, 0)
		}
		return results
	})
	// This lets measure find the coroutine.
	return c.results(c.NewClosure(wrapper.GFunction, l))
}

func (c call) thread(i int) *lua.LState {
	l, ok := c.Get(i).(*lua.LState)
	if !ok {
		c.failArg(i, "coroutine expected")
	}
	return l
}

func coroutineResume(c call) int {
	results, fault := c.resume(c.thread(1), c.GetTop()-1)
	if fault != nil {
		return c.failedResults(fault)
	}
	c.Replace(1, lua.LTrue)
	return results + 1
}

// resume passes the top values of the stack to a coroutine, and replaces them with what it yields or returns. If the
// coroutine fails or cannot be resumed, fault is not nil.
func (c call) resume(l *lua.LState, args int) (results int, fault lua.LValue) {
	in := c.in
	co, resumer := in.coroutines[l], in.coroutines[c.LState]
	if status := in.statusOf(l); status != "suspended" {
		return 0, lua.LString("cannot resume " + status + " coroutine")
	}
	co.depth = 1
	if resumer != nil {
		if co.depth += resumer.depth; co.depth > coroutinesMax {
			return 0, lua.LString("C stack overflow")
		}
		resumer.status = "normal"
		defer func() { resumer.status = "running" }()
	}
	if co.next == nil {
		co.next, co.stop = iter.Pull(co.run)
	}
	c.XMoveTo(l, args)
	co.status = "running"
	hookOf(l).callsBelow = hookOf(c.LState).callsBelow + frameOf(c.LState).Idx
	hookOf(c.LState).chargeStack()
	_, hasYielded := co.next()
	if co.err != nil {
		// On the stack, the error is visible to measure.
		l.Push(errorValue(co.err))
	}
	hookOf(l).chargeStack()
	co.status = "suspended"
	if !hasYielded {
		delete(in.coroutines, l)
	}
	if co.err != nil {
		return 0, errorValue(co.err)
	}
	results = l.GetTop()
	l.XMoveTo(c.LState, results)
	return results, nil
}

func (co *coroutine) run(yield func(struct{}) bool) {
	co.yield = yield
	co.err = protect(co.state, co.state.GetTop()-1, lua.MultRet, nil /* onError */)
}

func coroutineYield(c call) int {
	co := c.in.coroutines[c.LState]
	if co == nil || !isCalledOnlyByLua(frameOf(c.LState)) {
		c.Error(lua.LString("attempt to yield across metamethod/C-call boundary"), 0)
	}
	if !co.yield(struct{}{}) {
		// Nobody can resume this coroutine any more. No pcall can catch this, because none is among the callers.
		c.Error(lua.LNil, 0)
	}
	return c.GetTop()
}

// isCalledOnlyByLua reports whether no library function, operator or loop is among the callers of a frame.
func isCalledOnlyByLua(f *frame) bool {
	for f = f.Parent; f != nil; f = f.Parent {
		if f.Fn.IsG || (f.instruction().Opcode() != lua.OP_CALL && f.instruction().Opcode() != lua.OP_TAILCALL) {
			return false
		}
	}
	return true
}

func coroutineRunning(c call) int {
	if c.LState == c.in.state {
		return c.results(lua.LNil)
	}
	return c.results(c.LState)
}

func coroutineStatus(c call) int { return c.results(lua.LString(c.in.statusOf(c.thread(1)))) }

func (in *interpreter) statusOf(l *lua.LState) string {
	if co := in.coroutines[l]; co != nil {
		return co.status
	}
	return "dead"
}

// endCoroutines ends the suspended coroutines that a measurement has not reached. Go cannot collect them, because each has a
// goroutine.
func (in *interpreter) endCoroutines(m measurement) {
	for l, co := range in.coroutines {
		if _, isReachable := m.seen[unsafe.Pointer(l)]; isReachable {
			continue
		}
		if co.stop != nil {
			co.stop()
		}
		delete(in.coroutines, l)
	}
}
