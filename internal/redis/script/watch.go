package script

import (
	"cmp"
	"context"
	"errors"
	"slices"

	lua "github.com/yuin/gopher-lua"
)

// watch is asked before each instruction of a coroutine. The interpreter takes it for a context that may
// have been cancelled.
type watch struct {
	context.Context
	in    *interpreter
	state *lua.LState
	fault string // the error that Done has found
}

var cancelled = func() chan struct{} { c := make(chan struct{}); close(c); return c }()

// Done looks at the next instruction. It returns a closed channel if that would be an error, which Err says
// then. Otherwise the interpreter runs the instruction.
func (w *watch) Done() <-chan struct{} {
	f := frameOf(w.state)
	if f == nil || f.Fn.IsG { // a coroutine is being created
		return nil
	}
	in := w.in
	in.steps--
	if in.steps < 0 {
		in.review()
	}
	w.look(f)
	if in.ended == "" && w.fault == "" {
		return nil
	}
	return cancelled
}

// Err returns the error that Done has found.
func (w *watch) Err() error {
	fault := w.fault
	w.fault = ""
	if w.in.ended != "" {
		fault = w.in.ended
	}
	return errors.New(fault)
}

// Parts of an instruction.
func opcode(code uint32) int { return int(code >> 26) }
func partA(code uint32) int  { return int(code>>18) & 0xff }
func partB(code uint32) int  { return int(code & 0x1ff) }
func partC(code uint32) int  { return int(code>>9) & 0x1ff }

// isConstant says that part B or C is not a register, but a constant.
const isConstant = 1 << 8

// value returns what part B or C stands for.
func (w *watch) value(f *frame, part int) lua.LValue {
	if part&isConstant != 0 {
		return f.Fn.Proto.Constants[part&^isConstant]
	}
	return registersOf(w.state).array[f.LocalBase+part]
}

// look finds errors in the next instruction, charges memory, and mends what is different in Lua 5.1.
func (w *watch) look(f *frame) {
	code := f.Fn.Proto.Code[f.Pc-1]
	if f.Pc == 1 {
		w.enter(f)
	}
	switch opcode(code) {
	case lua.OP_GETTABLE, lua.OP_GETTABLEKS, lua.OP_SELF:
		w.read(w.value(f, partC(code)))
		if v := w.value(f, partB(code)); !w.hasIndex(v) {
			w.wrongType(f, "index", partB(code), v)
		}
	case lua.OP_EQ:
		w.read(w.value(f, partB(code)))
	case lua.OP_SETTABLE, lua.OP_SETTABLEKS:
		w.assign(f, code)
	case lua.OP_SETGLOBAL:
		if w.in.isLocked(f.Fn.Env) {
			w.fault = errReadonly
		}
	case lua.OP_NEWTABLE:
		w.in.grow(128 + 16*partB(code) + entryBytes*partC(code))
	case lua.OP_CLOSURE:
		w.in.grow(1024)
	case lua.OP_SETLIST:
		w.in.grow(16 * (registersOf(w.state).top - f.LocalBase))
	case lua.OP_ADD, lua.OP_SUB, lua.OP_MUL, lua.OP_DIV, lua.OP_MOD, lua.OP_POW:
		w.arithmetic(f, code)
	case lua.OP_UNM:
		if v := w.value(f, partB(code)); !w.isNumber(v) && !w.has(v, "__unm") {
			w.wrongType(f, "perform arithmetic on", partB(code), v)
		}
	case lua.OP_LEN:
		v := w.value(f, partB(code))
		if t, ok := v.(*lua.LTable); ok {
			length(t)
		} else if v.Type() != lua.LTString && !w.has(v, "__len") {
			w.wrongType(f, "get length of", partB(code), v)
		}
	case lua.OP_CONCAT:
		w.concat(f, code)
	case lua.OP_LT, lua.OP_LE:
		w.compare(f, code)
	case lua.OP_CALL, lua.OP_TAILCALL:
		if v := w.value(f, partA(code)); v.Type() != lua.LTFunction && !w.has(v, "__call") {
			w.wrongType(f, "call", partA(code), v)
		}
	case lua.OP_TFORLOOP:
		if v := w.value(f, partA(code)); v.Type() != lua.LTFunction && !w.has(v, "__call") {
			w.fault = "attempt to call a " + v.Type().String() + " value"
		}
	case lua.OP_FORPREP:
		w.prepareLoop(f, code)
	}
}

// read charges steps if an instruction may read a long string.
func (w *watch) read(v lua.LValue) {
	if s, ok := v.(lua.LString); ok {
		w.in.steps -= len(s) / 256
	}
}

// enter is called before the first instruction of a function.
func (w *watch) enter(f *frame) {
	r := registersOf(w.state)
	switch {
	case f.Idx > callsMax || r.top > registersMax/2:
		w.fault = "stack overflow"
	case f.Idx == 0 && w.nested() > coroutinesMax:
		w.fault = "C stack overflow"
	case f.Fn.Proto.IsVarArg != 0:
		w.in.grow(1024 + 16*(f.LocalBase-f.Base))
	}
}

// nested is how many coroutines wait for this one.
func (w *watch) nested() (n int) {
	for l := w.state.Parent; l != nil; l = l.Parent {
		n++
	}
	return n
}

// has reports whether a value has a metamethod.
func (w *watch) has(v lua.LValue, event string) bool {
	return w.state.GetMetaField(v, event) != lua.LNil
}

func (w *watch) hasIndex(v lua.LValue) bool {
	switch v.(type) {
	case *lua.LTable, lua.LString:
		return true
	}
	return w.has(v, "__index")
}

func (w *watch) isNumber(v lua.LValue) bool {
	if _, ok := v.(lua.LNumber); ok {
		return true
	}
	_, ok := toNumber(v)
	return ok
}

// assign looks at an assignment to a table.
func (w *watch) assign(f *frame, code uint32) {
	v := w.value(f, partA(code))
	t, ok := v.(*lua.LTable)
	switch {
	case !ok && !w.has(v, "__newindex"):
		w.wrongType(f, "index", partA(code), v)
	case !ok:
	case w.in.isLocked(t):
		w.fault = errReadonly
	default:
		key := w.value(f, partB(code))
		w.read(key)
		w.in.chargeEntry(t, key)
	}
}

// chargeEntry charges what a new key of a table needs. It ends the script if the array is too long.
func (in *interpreter) chargeEntry(t *lua.LTable, key lua.LValue) {
	n, ok := key.(lua.LNumber)
	if !ok || n < 1 || n > arrayMax || n != lua.LNumber(int(n)) {
		in.grow(entryBytes)
		return
	}
	array := field[[]lua.LValue](t, tableArrayAt)
	gap := int(n) - 1 - len(*array)
	if n == arrayMax {
		if gap == 0 { // the length of a table would be wrong from here on
			in.ended = cmp.Or(in.ended, "a table would have too many elements")
		}
		return // this index is no longer kept in the array
	}
	in.grow(40 * max(gap+1, 0))
	if gap > 0 { // the interpreter would fill the gap slowly
		in.steps -= gap / 16
		*array = slices.Grow(*array, gap+1)
		for range gap {
			*array = append(*array, lua.LNil)
		}
	}
}

func (w *watch) arithmetic(f *frame, code uint32) {
	a, b := w.value(f, partB(code)), w.value(f, partC(code))
	_, okA := a.(lua.LNumber)
	_, okB := b.(lua.LNumber)
	switch {
	case okA && okB:
	case w.isNumber(a) && w.isNumber(b):
	case w.has(a, arithmetics[opcode(code)]) && a.Type() != lua.LTString, w.has(b, arithmetics[opcode(code)]) && b.Type() != lua.LTString:
	case w.isNumber(a):
		w.wrongType(f, "perform arithmetic on", partC(code), b)
	default:
		w.wrongType(f, "perform arithmetic on", partB(code), a)
	}
}

// concat makes strings of numbers, as Lua does, and charges the result.
func (w *watch) concat(f *frame, code uint32) {
	r := registersOf(w.state).array[f.LocalBase:]
	bytes := 0
	for i := partC(code); i >= partB(code); i-- {
		switch v := r[i].(type) {
		case lua.LNumber:
			s := formatNumber(float64(v))
			r[i] = lua.LString(s)
			bytes += len(s)
		case lua.LString:
			bytes += len(v)
		default:
			if !w.concats(r, i, partB(code), partC(code)) {
				if i > partB(code) && i == partC(code) && !isText(r[i-1]) { // Lua blames the left one of the two
					i--
				}
				w.wrongType(f, "concatenate", i, r[i])
				return
			}
		}
	}
	if bytes > w.in.stringMax() {
		w.in.ended = cmp.Or(w.in.ended, errLongString)
		return
	}
	w.in.grow(bytes)
}

// concats reports whether register i or the one beside it has a metamethod for "..".
func (w *watch) concats(r []lua.LValue, i, from, to int) bool {
	return w.has(r[i], "__concat") || i < to && w.has(r[i+1], "__concat") || i > from && w.has(r[i-1], "__concat")
}

func (w *watch) compare(f *frame, code uint32) {
	a, b := w.value(f, partB(code)), w.value(f, partC(code))
	w.read(a)
	event := "__lt"
	if opcode(code) == lua.OP_LE && w.has(a, "__le") {
		event = "__le"
	}
	w.fault = compareFault(w.state, event, a, b)
}

// compareFault returns Lua's error if two values have no order.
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

// prepareLoop makes numbers of the strings in "for i = 1, ARGV[1]". The interpreter has them in registers
// that only the loop uses.
func (w *watch) prepareLoop(f *frame, code uint32) {
	r := registersOf(w.state).array[f.LocalBase+partA(code):]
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
