package script

import (
	"cmp"
	"context"
	"errors"
	"slices"

	lua "github.com/yuin/gopher-lua"
)

// hook runs before each instruction of a coroutine. It implements context.Context, because gopher-lua calls Done before
// each instruction to check for cancellation.
type hook struct {
	context.Context
	in    *interpreter
	state *lua.LState
	// fault is the error that Done has found.
	fault string
}

var closedChannel = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// Done inspects the next instruction. If the instruction must fail, Done returns a closed channel, and Err then returns
// the error. Otherwise Done returns nil, and the interpreter runs the instruction.
func (w *hook) Done() <-chan struct{} {
	f := frameOf(w.state)
	// There is no Lua instruction to inspect while a coroutine is being created.
	if f == nil || f.Fn.IsG {
		return nil
	}
	in := w.in
	in.stepsToCheck--
	if in.stepsToCheck < 0 {
		in.checkLimits()
	}
	w.inspect(f)
	if in.stopReason == "" && w.fault == "" {
		return nil
	}
	return closedChannel
}

// Err returns the error that Done has found.
func (w *hook) Err() error {
	fault := w.fault
	w.fault = ""
	if w.in.stopReason != "" {
		fault = w.in.stopReason
	}
	return errors.New(fault)
}

// The following functions decode an instruction.
func opcode(code uint32) int   { return int(code >> 26) }
func operandA(code uint32) int { return int(code>>18) & 0xff }
func operandB(code uint32) int { return int(code & 0x1ff) }
func operandC(code uint32) int { return int(code>>9) & 0x1ff }

// constantBit is set in operand B or C if it refers to a constant instead of a register.
const constantBit = 1 << 8

// value returns the value of an operand.
func (w *hook) value(f *frame, operand int) lua.LValue {
	if operand&constantBit != 0 {
		return f.Fn.Proto.Constants[operand&^constantBit]
	}
	return registersOf(w.state).array[f.LocalBase+operand]
}

// inspect checks the next instruction for errors, charges its memory, and corrects deviations from Lua 5.1.
func (w *hook) inspect(f *frame) {
	code := f.Fn.Proto.Code[f.Pc-1]
	if f.Pc == 1 {
		w.inspectFunctionEntry(f)
	}
	switch opcode(code) {
	case lua.OP_GETTABLE, lua.OP_GETTABLEKS, lua.OP_SELF:
		w.chargeRead(w.value(f, operandC(code)))
		if v := w.value(f, operandB(code)); !w.hasIndex(v) {
			w.failWrongType(f, "index", operandB(code), v)
		}
	case lua.OP_EQ:
		w.chargeRead(w.value(f, operandB(code)))
	case lua.OP_SETTABLE, lua.OP_SETTABLEKS:
		w.inspectAssignment(f, code)
	case lua.OP_SETGLOBAL:
		if w.in.isLocked(f.Fn.Env) {
			w.fault = errReadonly
		}
	case lua.OP_NEWTABLE:
		w.in.countGrowth(128 + 16*operandB(code) + entryBytes*operandC(code))
	case lua.OP_CLOSURE:
		w.in.countGrowth(1024)
	case lua.OP_SETLIST:
		w.in.countGrowth(16 * (registersOf(w.state).top - f.LocalBase))
	case lua.OP_ADD, lua.OP_SUB, lua.OP_MUL, lua.OP_DIV, lua.OP_MOD, lua.OP_POW:
		w.inspectArithmetic(f, code)
	case lua.OP_UNM:
		if v := w.value(f, operandB(code)); !w.isNumber(v) && !w.hasMetamethod(v, "__unm") {
			w.failWrongType(f, "perform arithmetic on", operandB(code), v)
		}
	case lua.OP_LEN:
		v := w.value(f, operandB(code))
		if t, ok := v.(*lua.LTable); ok {
			trimmedLength(t)
		} else if v.Type() != lua.LTString && !w.hasMetamethod(v, "__len") {
			w.failWrongType(f, "get length of", operandB(code), v)
		}
	case lua.OP_CONCAT:
		w.inspectConcat(f, code)
	case lua.OP_LT, lua.OP_LE:
		w.inspectComparison(f, code)
	case lua.OP_CALL, lua.OP_TAILCALL:
		if v := w.value(f, operandA(code)); v.Type() != lua.LTFunction && !w.hasMetamethod(v, "__call") {
			w.failWrongType(f, "call", operandA(code), v)
		}
	case lua.OP_TFORLOOP:
		if v := w.value(f, operandA(code)); v.Type() != lua.LTFunction && !w.hasMetamethod(v, "__call") {
			w.fault = "attempt to call a " + v.Type().String() + " value"
		}
	case lua.OP_FORPREP:
		w.prepareLoop(f, code)
	}
}

// chargeRead charges steps for an instruction that may read all of a long string.
func (w *hook) chargeRead(v lua.LValue) {
	if s, ok := v.(lua.LString); ok {
		w.in.stepsToCheck -= len(s) / 256
	}
}

// inspectFunctionEntry is called before the first instruction of a function.
func (w *hook) inspectFunctionEntry(f *frame) {
	r := registersOf(w.state)
	switch {
	case f.Idx > callsMax || r.top > registersMax/2:
		w.fault = "stack overflow"
	case f.Idx == 0 && w.nestingDepth() > coroutinesMax:
		w.fault = "C stack overflow"
	case f.Fn.Proto.IsVarArg != 0:
		w.in.countGrowth(1024 + 16*(f.LocalBase-f.Base))
	}
}

// nestingDepth returns the number of coroutines that are waiting for this one.
func (w *hook) nestingDepth() (n int) {
	for l := w.state.Parent; l != nil; l = l.Parent {
		n++
	}
	return n
}

// hasMetamethod reports whether a value has a metamethod.
func (w *hook) hasMetamethod(v lua.LValue, event string) bool {
	return w.state.GetMetaField(v, event) != lua.LNil
}

func (w *hook) hasIndex(v lua.LValue) bool {
	switch v.(type) {
	case *lua.LTable, lua.LString:
		return true
	}
	return w.hasMetamethod(v, "__index")
}

func (w *hook) isNumber(v lua.LValue) bool {
	if _, ok := v.(lua.LNumber); ok {
		return true
	}
	_, ok := toNumber(v)
	return ok
}

// inspectAssignment inspects an assignment to a table.
func (w *hook) inspectAssignment(f *frame, code uint32) {
	v := w.value(f, operandA(code))
	t, ok := v.(*lua.LTable)
	switch {
	case !ok && !w.hasMetamethod(v, "__newindex"):
		w.failWrongType(f, "index", operandA(code), v)
	case !ok:
	case w.in.isLocked(t):
		w.fault = errReadonly
	default:
		key := w.value(f, operandB(code))
		w.chargeRead(key)
		w.in.chargeEntry(t, key)
	}
}

// chargeEntry charges the memory for a new entry of a table. It ends the script if the array part would be too long.
func (in *interpreter) chargeEntry(t *lua.LTable, key lua.LValue) {
	n, ok := key.(lua.LNumber)
	if !ok || n < 1 || n > arrayMax || n != lua.LNumber(int(n)) {
		in.countGrowth(entryBytes)
		return
	}
	array := field[[]lua.LValue](t, tableArrayOffset)
	gap := int(n) - 1 - len(*array)
	if n == arrayMax {
		// The array part is full, so the table's length would be wrong after this append.
		if gap == 0 {
			in.stopReason = cmp.Or(in.stopReason, "a table would have too many elements")
		}
		// This index is stored in the hash part.
		return
	}
	in.countGrowth(40 * max(gap+1, 0))
	// Fill the gap here, because gopher-lua would do it slowly.
	if gap > 0 {
		in.stepsToCheck -= gap / 16
		*array = slices.Grow(*array, gap+1)
		for range gap {
			*array = append(*array, lua.LNil)
		}
	}
}

func (w *hook) inspectArithmetic(f *frame, code uint32) {
	a, b := w.value(f, operandB(code)), w.value(f, operandC(code))
	_, okA := a.(lua.LNumber)
	_, okB := b.(lua.LNumber)
	switch {
	case okA && okB:
	case w.isNumber(a) && w.isNumber(b):
	case w.hasMetamethod(a, arithmeticMetamethods[opcode(code)]) && a.Type() != lua.LTString, w.hasMetamethod(b, arithmeticMetamethods[opcode(code)]) && b.Type() != lua.LTString:
	case w.isNumber(a):
		w.failWrongType(f, "perform arithmetic on", operandC(code), b)
	default:
		w.failWrongType(f, "perform arithmetic on", operandB(code), a)
	}
}

// inspectConcat converts the numeric operands of a concatenation to strings as Lua does, and charges for the result.
func (w *hook) inspectConcat(f *frame, code uint32) {
	r := registersOf(w.state).array[f.LocalBase:]
	bytes := 0
	for i := operandC(code); i >= operandB(code); i-- {
		switch v := r[i].(type) {
		case lua.LNumber:
			s := formatNumber(float64(v))
			r[i] = lua.LString(s)
			bytes += len(s)
		case lua.LString:
			bytes += len(v)
		default:
			if !w.hasConcatNear(r, i, operandB(code), operandC(code)) {
				// If both operands are invalid, Lua reports the left one.
				if i > operandB(code) && i == operandC(code) && !isText(r[i-1]) {
					i--
				}
				w.failWrongType(f, "concatenate", i, r[i])
				return
			}
		}
	}
	if bytes > w.in.stringMax() {
		w.in.stopReason = cmp.Or(w.in.stopReason, errLongString)
		return
	}
	w.in.countGrowth(bytes)
}

// hasConcatNear reports whether register i or an adjacent operand has a __concat metamethod.
func (w *hook) hasConcatNear(r []lua.LValue, i, firstOperand, lastOperand int) bool {
	if w.hasMetamethod(r[i], "__concat") {
		return true
	}
	if i < lastOperand && w.hasMetamethod(r[i+1], "__concat") {
		return true
	}
	return i > firstOperand && w.hasMetamethod(r[i-1], "__concat")
}

func (w *hook) inspectComparison(f *frame, code uint32) {
	a, b := w.value(f, operandB(code)), w.value(f, operandC(code))
	w.chargeRead(a)
	event := "__lt"
	if opcode(code) == lua.OP_LE && w.hasMetamethod(a, "__le") {
		event = "__le"
	}
	w.fault = compareFault(w.state, event, a, b)
}

// compareFault returns Lua's error if a and b cannot be ordered, and otherwise "".
func compareFault(l *lua.LState, event string, a, b lua.LValue) string {
	switch t := a.Type(); {
	case t != b.Type():
		return "attempt to compare " + t.String() + " with " + b.Type().String()
	case t == lua.LTNumber || t == lua.LTString:
		return ""
	default:
		if f := l.GetMetaField(a, event); f == lua.LNil || f != l.GetMetaField(b, event) {
			return "attempt to compare two " + t.String() + " values"
		}
		return ""
	}
}

// prepareLoop converts the string bounds of a loop such as "for i = 1, ARGV[1]" to numbers. It can overwrite their
// registers, because only the loop uses them.
func (w *hook) prepareLoop(f *frame, code uint32) {
	r := registersOf(w.state).array[f.LocalBase+operandA(code):]
	for i, name := range []string{"initial value", "limit", "step"} {
		if _, ok := r[i].(lua.LNumber); ok {
			continue
		}
		n, ok := toNumber(r[i])
		if !ok {
			w.fault = "'for' " + name + " must be a number"
			return
		}
		r[i] = n
	}
}
