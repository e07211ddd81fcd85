package script

import (
	"strings"

	lua "github.com/yuin/gopher-lua"

	"github.com/flotilla-kv/flotilla/internal/redis/script/compiler"
)

// The hook runs Lua's operators, because those of gopher-lua differ from Lua 5.1 in their conversions, their
// metamethods and their errors, and know neither limits nor locked tables.

// operate runs an instruction that follows an OP_NOP.
func (w *hook) operate(f *frame, code compiler.Instruction) {
	a, b, c := code.A(), code.B(), code.C()
	switch opcode := code.Opcode(); opcode {
	case lua.OP_GETGLOBAL:
		w.setRegister(f, a, w.index(f.Fn.Env, unnamed, f.Fn.Proto.Constants[code.Bx()]))
	case lua.OP_SETGLOBAL:
		w.assign(f.Fn.Env, unnamed, f.Fn.Proto.Constants[code.Bx()], w.value(f, a))
	case lua.OP_GETTABLE:
		w.setRegister(f, a, w.index(w.value(f, b), b, w.value(f, c)))
	case lua.OP_SETTABLE:
		w.assign(w.value(f, a), a, w.value(f, b), w.value(f, c))
	case lua.OP_SELF:
		receiver := w.value(f, b)
		w.setRegister(f, a, w.index(receiver, b, w.value(f, c)))
		w.setRegister(f, a+1, receiver)
	case lua.OP_UNM:
		w.setRegister(f, a, w.arithmetic(f, opcode, b, b))
	case lua.OP_LEN:
		w.setRegister(f, a, w.length(w.value(f, b), b))
	case lua.OP_CONCAT:
		w.setRegister(f, a, w.concat(f, b, c))
	case lua.OP_EQ, lua.OP_LT, lua.OP_LE:
		if w.compare(opcode, w.value(f, b), w.value(f, c)) != (a != 0) {
			f.Pc++
		}
	default:
		w.setRegister(f, a, w.arithmetic(f, opcode, b, c))
	}
}

// callMetamethod returns the first result of a metamethod.
func (w *hook) callMetamethod(method lua.LValue, args ...lua.LValue) lua.LValue {
	w.checkCallable(method, unnamed)
	l := w.state
	l.Push(method)
	for _, v := range args {
		l.Push(v)
	}
	l.Call(len(args), 1)
	result := l.Get(-1)
	l.Pop(1)
	return result
}

// metamethodOfEither returns the metamethod of a, or else that of b. It may be lua.LNil.
func (w *hook) metamethodOfEither(a, b lua.LValue, event string) lua.LValue {
	if method := w.state.GetMetaField(a, event); method != lua.LNil {
		return method
	}
	return w.state.GetMetaField(b, event)
}

// metamethodOfBoth returns the metamethod that a and b share, or lua.LNil.
func (w *hook) metamethodOfBoth(a, b lua.LValue, event string) lua.LValue {
	if method := w.state.GetMetaField(a, event); method == w.state.GetMetaField(b, event) {
		return method
	}
	return lua.LNil
}

// delegationsMax limits a chain of tables that are each other's __index or __newindex, as in Lua.
const delegationsMax = 100

// index returns v[key]. The operand names v in errors.
func (w *hook) index(v lua.LValue, operand int, key lua.LValue) lua.LValue {
	w.in.chargeRead(key)
	for range delegationsMax {
		t, isTable := v.(*lua.LTable)
		if isTable {
			if found := t.RawGet(key); found != lua.LNil || t.Metatable == lua.LNil {
				return found
			}
		}
		method := w.state.GetMetaField(v, "__index")
		switch {
		case method.Type() == lua.LTFunction:
			return w.callMetamethod(method, v, key)
		case method != lua.LNil:
			v, operand = method, unnamed
		case isTable:
			return lua.LNil
		default:
			w.failWrongType("index", operand, v)
		}
	}
	w.fail("loop in gettable")
	return nil
}

// assign sets v[key]. The operand names v in errors.
func (w *hook) assign(v lua.LValue, operand int, key, value lua.LValue) {
	w.in.chargeRead(key)
	for range delegationsMax {
		t, isTable := v.(*lua.LTable)
		if isTable {
			w.checkAssignment(t, key)
		}
		method := w.state.GetMetaField(v, "__newindex")
		switch {
		case isTable && (method == lua.LNil || t.RawGet(key) != lua.LNil):
			w.in.put(t, key, value)
			return
		case method.Type() == lua.LTFunction:
			w.callMetamethod(method, v, key, value)
			return
		case method == lua.LNil:
			w.failWrongType("index", operand, v)
		}
		v, operand = method, unnamed
	}
	w.fail("loop in settable")
}

// checkAssignment raises an error unless a script may set this key of a table.
func (w *hook) checkAssignment(t *lua.LTable, key lua.LValue) {
	switch n, _ := key.(lua.LNumber); {
	case w.in.isLocked(t):
		w.fail(errReadonly)
	case key == lua.LNil:
		w.fail("table index is nil")
	case n != n:
		w.fail("table index is NaN")
	}
}

// arithmeticEvents has the names of the metamethods for the opcodes from OP_ADD to OP_UNM.
var arithmeticEvents = [...]string{"__add", "__sub", "__mul", "__div", "__mod", "__pow", "__unm"}

// arithmetic applies an operator to two operands. A unary one gets its operand twice.
func (w *hook) arithmetic(f *frame, opcode, left, right int) lua.LValue {
	a, b := w.value(f, left), w.value(f, right)
	x, isLeftNumber := w.in.toNumber(a)
	y, isRightNumber := w.in.toNumber(b)
	if isLeftNumber && isRightNumber {
		return lua.LNumber(compiler.Calculate(opcode, float64(x), float64(y)))
	}
	method := w.metamethodOfEither(a, b, arithmeticEvents[opcode-lua.OP_ADD])
	switch {
	case method != lua.LNil:
	case isLeftNumber:
		w.failWrongType("perform arithmetic on", right, b)
	default:
		w.failWrongType("perform arithmetic on", left, a)
	}
	return w.callMetamethod(method, a, b)
}

// length returns #v. In Lua 5.1 only userdata can have a metamethod for it, and scripts cannot make any.
func (w *hook) length(v lua.LValue, operand int) lua.LValue {
	switch v := v.(type) {
	case *lua.LTable:
		return lua.LNumber(trimmedLength(v))
	case lua.LString:
		return lua.LNumber(len(v))
	}
	w.failWrongType("get length of", operand, v)
	return nil
}

// concat concatenates a range of registers from right to left, and overwrites them.
func (w *hook) concat(f *frame, first, last int) lua.LValue {
	for last > first {
		start := last - 1
		a, b := w.value(f, start), w.value(f, last)
		if isText(a) && isText(b) {
			for start > first && isText(w.value(f, start-1)) {
				start--
			}
			w.setRegister(f, start, w.join(registersOf(w.state).array[f.LocalBase:][start:last+1]))
			last = start
			continue
		}
		method := w.metamethodOfEither(a, b, "__concat")
		switch {
		case method != lua.LNil:
		case isText(a):
			w.failWrongType("concatenate", last, b)
		default:
			w.failWrongType("concatenate", start, a)
		}
		w.setRegister(f, start, w.callMetamethod(method, a, b))
		last = start
	}
	return w.value(f, first)
}

// join concatenates strings and numbers.
func (w *hook) join(parts []lua.LValue) lua.LValue {
	texts, bytes := make([]string, 0, 8), 0
	for _, v := range parts {
		text := textOf(v)
		texts, bytes = append(texts, text), bytes+len(text)
	}
	if bytes > w.in.stringMax() {
		w.in.stop(w.state, errLongString)
	}
	w.in.chargeBytes(w.state, bytes)
	return lua.LString(strings.Join(texts, ""))
}

// compare applies OP_EQ, OP_LT or OP_LE.
func (w *hook) compare(opcode int, a, b lua.LValue) bool {
	w.in.chargeRead(a)
	if opcode == lua.OP_EQ {
		return w.isEqual(a, b)
	}
	switch a := a.(type) {
	case lua.LNumber:
		if b, ok := b.(lua.LNumber); ok {
			return a < b || (opcode == lua.OP_LE && a == b)
		}
	case lua.LString:
		if b, ok := b.(lua.LString); ok {
			return a < b || (opcode == lua.OP_LE && a == b)
		}
	}
	if a.Type() != b.Type() {
		w.fail("attempt to compare " + a.Type().String() + " with " + b.Type().String())
	}
	if method := w.metamethodOfBoth(a, b, "__le"); opcode == lua.OP_LE && method != lua.LNil {
		return lua.LVAsBool(w.callMetamethod(method, a, b))
	}
	method := w.metamethodOfBoth(a, b, "__lt")
	if method == lua.LNil {
		w.fail("attempt to compare two " + a.Type().String() + " values")
	}
	if opcode == lua.OP_LE {
		return lua.LVIsFalse(w.callMetamethod(method, b, a))
	}
	return lua.LVAsBool(w.callMetamethod(method, a, b))
}

func (w *hook) isEqual(a, b lua.LValue) bool {
	if a == b || a.Type() != lua.LTTable || b.Type() != lua.LTTable {
		return a == b
	}
	method := w.metamethodOfBoth(a, b, "__eq")
	return method != lua.LNil && lua.LVAsBool(w.callMetamethod(method, a, b))
}
