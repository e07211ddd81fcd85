package script

import (
	"context"

	lua "github.com/yuin/gopher-lua"

	"github.com/flotilla-kv/flotilla/internal/redis/script/compiler"
)

// hook runs before each Lua instruction, to enforce the script's limits and to run operators as Lua 5.1 does. Each coroutine
// has one. It implements context.Context, because gopher-lua calls Done before each instruction to check for cancellation.
type hook struct {
	context.Context
	in    *interpreter
	state *lua.LState
	// callsBelow counts the frames of the coroutines that wait for this one. They share the limit on calls, which thereby
	// also limits the stacks of their goroutines.
	callsBelow int
	// chargedBytes is the largest size of the stack that has been charged.
	chargedBytes int
}

func hookOf(l *lua.LState) *hook { return l.Context().(*hook) }

// Done checks the limits and the next instruction, and returns nil. If the script must not go on, it raises a Lua error.
func (w *hook) Done() <-chan struct{} {
	f := frameOf(w.state)
	// There is no Lua instruction while a coroutine is being created.
	if f == nil || f.Fn.IsG {
		return nil
	}
	in := w.in
	in.stepsToCheck--
	if in.stepsToCheck < 0 {
		in.checkLimits()
	}
	if in.stopReason != "" {
		in.stop(w.state, "")
	}
	if f.Pc == 1 {
		w.inspectFunctionEntry(f)
	}
	w.inspect(f, f.instruction())
	return nil
}

// instruction returns the instruction that a frame is running.
func (f *frame) instruction() compiler.Instruction {
	return compiler.Instruction(f.Fn.Proto.Code[f.Pc-1])
}

// inspect raises an instruction's errors in Lua's wording, and charges the estimated bytes that it allocates. The compiler
// puts an OP_NOP before each operator. The hook then runs that operator itself, and the interpreter skips it.
func (w *hook) inspect(f *frame, code compiler.Instruction) {
	switch code.Opcode() {
	case lua.OP_NOP:
		f.Pc++
		w.operate(f, f.instruction())
	case lua.OP_NEWTABLE:
		w.in.countGrowth(128 + 16*code.B() + entryBytes*code.C())
	case lua.OP_CLOSURE:
		w.in.countGrowth(1024)
	case lua.OP_SETLIST:
		w.in.countGrowth(16 * (registersOf(w.state).top - f.LocalBase))
	case lua.OP_CALL, lua.OP_TAILCALL:
		w.checkCallable(w.value(f, code.A()), code.A())
	case lua.OP_TFORLOOP:
		w.checkCallable(w.value(f, code.A()), unnamed)
	case lua.OP_FORPREP:
		w.prepareLoop(f, code)
	}
}

// value returns the value of an operand.
func (w *hook) value(f *frame, operand int) lua.LValue {
	if operand&compiler.ConstantBit != 0 {
		return f.Fn.Proto.Constants[operand&^compiler.ConstantBit]
	}
	return registersOf(w.state).array[f.LocalBase+operand]
}

func (w *hook) setRegister(f *frame, register int, v lua.LValue) {
	r := registersOf(w.state)
	r.array[f.LocalBase+register] = v
	r.top = max(r.top, f.LocalBase+register+1)
}

// fail raises an error. If Lua code is running, the message begins with its source name and line.
func (w *hook) fail(text string) { call{LState: w.state}.failAt(0, text) }

// inspectFunctionEntry is called before the first instruction of a function.
func (w *hook) inspectFunctionEntry(f *frame) {
	calls, registers := callsMax, registersMax/2
	if w.in.isHandlingError {
		// The error may be a stack overflow.
		calls, registers = calls+calls/8, registers+registers/8
	}
	if w.callsBelow+f.Idx > calls || registersOf(w.state).top > registers {
		w.fail("stack overflow")
	}
	if f.Fn.Proto.IsVarArg&lua.VarArgNeedsArg != 0 {
		w.in.countGrowth(32*entryBytes + 16*f.NArgs)
	}
	w.chargeStack()
}

// chargeStack charges what the stack has grown by.
func (w *hook) chargeStack() {
	if grown := stackBytes(w.state) - w.chargedBytes; grown > 0 {
		w.chargedBytes += grown
		w.in.countGrowth(grown)
	}
}

func (w *hook) isCallable(v lua.LValue) bool {
	return v.Type() == lua.LTFunction || w.state.GetMetaField(v, "__call").Type() == lua.LTFunction
}

// checkCallable raises an error unless an operand can be called.
func (w *hook) checkCallable(v lua.LValue, operand int) {
	if !w.isCallable(v) {
		w.failWrongType("call", operand, v)
	}
}

// prepareLoop converts the string bounds of a loop such as "for i = 1, ARGV[1]" to numbers. It can overwrite their
// registers, because only the loop uses them.
func (w *hook) prepareLoop(f *frame, code compiler.Instruction) {
	r := registersOf(w.state).array[f.LocalBase+code.A():]
	for i, name := range []string{"initial value", "limit", "step"} {
		if _, ok := r[i].(lua.LNumber); ok {
			continue
		}
		n, ok := w.in.toNumber(r[i])
		if !ok {
			w.fail("'for' " + name + " must be a number")
		}
		r[i] = n
	}
}
