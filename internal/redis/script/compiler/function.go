package compiler

import (
	"slices"

	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/ast"
)

// function generates the code of one function. This file has its instructions, registers and variables.
type function struct {
	proto  *lua.FunctionProto
	parent *function
	// constants has the index of each constant. As in Lua, 0 and -0 share the one that comes first.
	constants map[lua.LValue]int
	// visible has the innermost local of each name. All functions of a chunk share it.
	visible map[string]*local
	// locals has those in scope, by their registers.
	locals []*local
	// upvalues has the locals of enclosing functions that this one uses.
	upvalues []*local
	// free is the first register that holds neither a local nor an operand.
	free int
	// loop is the innermost loop, or nil.
	loop *loop
	// line is the line of the next instruction.
	line       int
	usesVararg bool
}

// local is a local variable.
type local struct {
	debug    lua.DbgLocalInfo
	owner    *function
	register int
	// shadowed is the local that has the name outside of this one's scope, or nil.
	shadowed *local
	// isUsed and isCaptured are true once any function, or an inner one, has named the local.
	isUsed, isCaptured bool
}

func newFunction(parent *function, proto *lua.FunctionProto) *function {
	f := &function{proto: proto, parent: parent, constants: make(map[lua.LValue]int), line: max(proto.LineDefined, 1)}
	if parent != nil {
		f.visible = parent.visible
	} else {
		f.visible = make(map[string]*local)
	}
	f.reserve(0)
	return f
}

// body generates the statements of the function, and its return.
func (f *function) body(statements []ast.Stmt, lastLine int) {
	f.statements(statements)
	f.line = max(f.line, lastLine)
	f.emit(lua.OP_RETURN, 0, 1, 0)
	f.forgetLocals(0)
}

func (f *function) pc() int { return len(f.proto.Code) }

func (f *function) emitWord(word uint32) {
	f.proto.Code = append(f.proto.Code, word)
	f.proto.DbgSourcePositions = append(f.proto.DbgSourcePositions, f.line)
}

func (f *function) emit(opcode, a, b, c int) { f.emitWide(opcode, a, c<<9|b) }

func (f *function) emitWide(opcode, a, bx int) {
	if bx > bxMax {
		fail(f.line, "constant table overflow")
	}
	if needsNop(opcode) {
		f.emitWord(encode(lua.OP_NOP, 0, 0, 0))
	}
	f.emitWord(encodeWide(opcode, a, bx))
}

// jumps lists the positions of jumps whose destination is not known yet.
type jumps []int

// emitJump generates an instruction that jumps, and adds it to a list.
func (f *function) emitJump(list *jumps, opcode, a int) {
	*list = append(*list, f.pc())
	f.emitWide(opcode, a, 0)
}

// emitJumpTo generates an instruction that jumps to a known position.
func (f *function) emitJumpTo(destination, opcode, a int) {
	f.emitWide(opcode, a, 0)
	f.resolve(jumps{f.pc() - 1}, destination)
}

func (f *function) resolve(list jumps, destination int) {
	for _, pc := range list {
		distance := destination - (pc + 1)
		if max(distance, -distance) > jumpMax {
			fail(f.line, "control structure too long")
		}
		f.proto.Code[pc] |= uint32(distance + jumpMax)
	}
}

// land makes jumps lead to the next instruction.
func (f *function) land(list jumps) { f.resolve(list, f.pc()) }

func (f *function) constant(v lua.LValue) int {
	index, exists := f.constants[v]
	if !exists {
		index = len(f.proto.Constants)
		f.constants[v] = index
		f.proto.Constants = append(f.proto.Constants, v)
	}
	return index
}

// spareRegisters is added to the size of each frame, because a tail call drops the last register, and a function with
// "..." gets one for the table "arg".
const spareRegisters = 2

// reserve takes the next n registers, and returns the first.
func (f *function) reserve(n int) (first int) {
	first = f.free
	f.free += n
	if f.free >= registersMax {
		fail(f.line, "function or expression too complex")
	}
	f.proto.NumUsedRegisters = max(f.proto.NumUsedRegisters, uint8(f.free+spareRegisters))
	return first
}

// checkLocals fails unless the function can have n more locals.
func (f *function) checkLocals(n int) {
	if len(f.locals)+n > localsMax {
		fail(f.line, limitMessage(f.proto.LineDefined, localsMax, "local variables"))
	}
}

// declare turns the reserved registers above the present locals into new ones.
func (f *function) declare(names ...string) {
	for _, name := range names {
		v := &local{debug: lua.DbgLocalInfo{Name: name, StartPc: f.pc()}, owner: f, register: len(f.locals), shadowed: f.visible[name]}
		f.visible[name] = v
		f.locals = append(f.locals, v)
		f.proto.DbgLocals = append(f.proto.DbgLocals, &v.debug)
	}
}

// forgetLocals ends the scope of the locals from a register on.
func (f *function) forgetLocals(first int) {
	for _, v := range slices.Backward(f.locals[first:]) {
		f.visible[v.debug.Name] = v.shadowed
		v.debug.EndPc = f.pc()
		// The generated code points into v, and must not keep the generator's memory alive.
		v.owner, v.shadowed = nil, nil
	}
	f.locals, f.free = f.locals[:first], first
}

// closeUpvalues gives the closures that have captured locals from a register on their own copies. The registers can then
// be used again.
func (f *function) closeUpvalues(first int) {
	if f.hasCaptured(first) {
		f.emit(lua.OP_CLOSE, first, 0, 0)
	}
}

func (f *function) hasCaptured(first int) bool {
	return slices.ContainsFunc(f.locals[first:], func(v *local) bool { return v.isCaptured })
}

// lookUp returns the local that a name means, or nil for a global.
func (f *function) lookUp(name string) *local {
	v := f.visible[name]
	if v != nil {
		v.isUsed = true
	}
	return v
}

// registerOf returns the register of an expression that is a local of this function.
func (f *function) registerOf(e ast.Expr) (register int, ok bool) {
	if name, isName := e.(*ast.IdentExpr); isName {
		if v := f.lookUp(name.Value); v != nil && v.owner == f {
			return v.register, true
		}
	}
	return 0, false
}

// upvalue returns the index of the upvalue for a local of an enclosing function.
func (f *function) upvalue(v *local) int {
	if i := slices.Index(f.upvalues, v); i >= 0 {
		return i
	}
	if v.owner != f.parent {
		f.parent.line = f.line
		f.parent.upvalue(v)
	}
	if len(f.upvalues) == upvaluesMax {
		fail(f.line, limitMessage(f.proto.LineDefined, upvaluesMax, "upvalues"))
	}
	v.isCaptured = true
	f.upvalues = append(f.upvalues, v)
	f.proto.DbgUpvalues = append(f.proto.DbgUpvalues, v.debug.Name)
	f.proto.NumUpvalues++
	return len(f.upvalues) - 1
}

// closure generates an inner function, and the instructions that put a new closure of it into a register.
func (f *function) closure(target int, e *ast.FunctionExpr) {
	inner := newFunction(f, &lua.FunctionProto{SourceName: f.proto.SourceName, LineDefined: e.Line(), LastLineDefined: e.LastLine(),
		NumParameters: uint8(len(e.ParList.Names))})
	inner.declareParameters(e.ParList.Names...)
	var arg *local
	if e.ParList.HasVargs {
		inner.proto.IsVarArg = lua.VarArgIsVarArg
		inner.declareParameters("arg")
		arg = f.visible["arg"]
	}
	inner.body(e.Stmts, e.LastLine())
	// As in Lua 5.0, a function that does not use "..." finds these values in the table arg.
	if arg != nil && arg.isUsed && !inner.usesVararg {
		inner.proto.IsVarArg |= lua.VarArgNeedsArg
	}

	f.line = e.LastLine()
	f.emitWide(lua.OP_CLOSURE, target, len(f.proto.FunctionPrototypes))
	f.proto.FunctionPrototypes = append(f.proto.FunctionPrototypes, inner.proto)
	// These words only describe the upvalues. Their operand A is no register, so that errors take none for an assignment.
	for _, v := range inner.upvalues {
		if v.owner == f {
			f.emit(lua.OP_MOVE, aMax, v.register, 0)
		} else {
			f.emit(lua.OP_GETUPVAL, aMax, f.upvalue(v), 0)
		}
	}
}

// declareParameters declares locals whose values a call or a loop provides.
func (f *function) declareParameters(names ...string) {
	f.checkLocals(len(names))
	f.reserve(len(names))
	f.declare(names...)
}
