package compiler

import (
	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/ast"
)

// loop describes a loop to its break statements.
type loop struct {
	// firstLocal is the register of the first local inside the loop.
	firstLocal int
	exits      jumps
}

func (f *function) statements(list []ast.Stmt) {
	for _, s := range list {
		f.line = s.LastLine()
		f.statement(s)
		f.free = len(f.locals)
	}
}

// block generates statements in a scope of their own, which begins with the given locals.
func (f *function) block(list []ast.Stmt, parameters ...string) {
	first := len(f.locals)
	f.declareParameters(parameters...)
	f.statements(list)
	f.closeUpvalues(first)
	f.forgetLocals(first)
}

func (f *function) statement(s ast.Stmt) {
	switch s := s.(type) {
	case *ast.LocalAssignStmt:
		f.checkLocals(len(s.Names))
		f.pushAdjusted(s.Exprs, len(s.Names))
		f.declare(s.Names...)
	case *ast.AssignStmt:
		f.assignment(s)
	case *ast.FuncCallStmt:
		f.call(s.Expr.(*ast.FuncCallExpr), lua.OP_CALL, 0 /* results */)
	case *ast.DoBlockStmt:
		f.block(s.Stmts)
	case *ast.IfStmt:
		f.ifStatement(s)
	case *ast.ReturnStmt:
		f.returnStatement(s)
	case *ast.BreakStmt:
		f.closeUpvalues(f.loop.firstLocal)
		f.emitJump(&f.loop.exits, lua.OP_JMP, 0)
	default:
		f.loopStatement(s)
	}
}

func (f *function) ifStatement(s *ast.IfStmt) {
	var toElse, toEnd jumps
	f.jumpIf(false, s.Condition, &toElse)
	f.block(s.Then)
	if len(s.Else) > 0 {
		f.emitJump(&toEnd, lua.OP_JMP, 0)
	}
	f.land(toElse)
	f.block(s.Else)
	f.land(toEnd)
}

func (f *function) returnStatement(s *ast.ReturnStmt) {
	first, count := f.free, 1
	switch {
	case len(s.Exprs) != 1:
		count = f.pushAll(s.Exprs)
	case !isMultiple(s.Exprs[0]):
		first = f.inRegister(s.Exprs[0])
	default:
		count = lua.MultRet
		if call, isCall := s.Exprs[0].(*ast.FuncCallExpr); isCall {
			f.call(call, lua.OP_TAILCALL, count)
		} else {
			f.pushAll(s.Exprs)
		}
	}
	f.emit(lua.OP_RETURN, first, count+1, 0)
}

func (f *function) loopStatement(s ast.Stmt) {
	outer, current := f.loop, &loop{firstLocal: len(f.locals)}
	f.loop = current
	switch s := s.(type) {
	case *ast.WhileStmt:
		start := f.pc()
		f.jumpIf(false, s.Condition, &current.exits)
		f.block(s.Stmts)
		f.emitJumpTo(start, lua.OP_JMP, 0)
	case *ast.RepeatStmt:
		f.repeat(s)
	case *ast.NumberForStmt:
		f.numericFor(s)
	default:
		f.genericFor(s.(*ast.GenericForStmt))
	}
	f.forgetLocals(current.firstLocal)
	f.land(current.exits)
	f.loop = outer
}

// repeat generates a loop whose condition can see the locals of its body.
func (f *function) repeat(s *ast.RepeatStmt) {
	start, first := f.pc(), len(f.locals)
	f.statements(s.Stmts)
	var done jumps
	f.jumpIf(true, s.Condition, &done)
	f.closeUpvalues(first)
	f.emitJumpTo(start, lua.OP_JMP, 0)
	f.land(done)
	f.closeUpvalues(first)
}

func (f *function) numericFor(s *ast.NumberForStmt) {
	base := f.free
	f.checkLocals(4)
	f.push(s.Init)
	f.push(s.Limit)
	f.push(s.Step)
	f.declare("(for index)", "(for limit)", "(for step)")
	f.line = s.LastLine()
	var toTest jumps
	f.emitJump(&toTest, lua.OP_FORPREP, base)
	start := f.pc()
	f.block(s.Stmts, s.Name)
	f.land(toTest)
	f.emitJumpTo(start, lua.OP_FORLOOP, base)
}

func (f *function) genericFor(s *ast.GenericForStmt) {
	base := f.free
	f.checkLocals(3 + len(s.Names))
	f.pushAdjusted(s.Exprs, 3)
	f.declare("(for generator)", "(for state)", "(for control)")
	var toTest jumps
	f.emitJump(&toTest, lua.OP_JMP, 0)
	start := f.pc()
	f.block(s.Stmts, s.Names...)
	f.land(toTest)
	f.line = s.LastLine()
	f.emit(lua.OP_TFORLOOP, base, 0, len(s.Names))
	f.emitJumpTo(start, lua.OP_JMP, 0)
}

// place is the target of an assignment.
type place struct {
	// opcode is OP_MOVE for a local, OP_SETUPVAL, OP_SETGLOBAL or OP_SETTABLE.
	opcode int
	// index is the register of the local or the table, or the index of the upvalue or of the global's name.
	index int
	// key is the operand for the key of a table.
	key int
}

// assignment evaluates the tables and keys of all targets, and then all values. It stores these from right to left.
func (f *function) assignment(s *ast.AssignStmt) {
	places := make([]place, len(s.Lhs))
	for i, target := range s.Lhs {
		places[i] = f.placeOf(target)
		if places[i].opcode == lua.OP_MOVE {
			f.detach(places[:i], places[i].index)
		}
	}
	first, values := f.free, s.Rhs
	if last := len(values) - 1; len(values) == len(places) {
		// The last value is stored first, so it needs no copy.
		for _, value := range values[:last] {
			f.push(value)
		}
		f.storeExpression(places[last], values[last], s.LastLine())
		places = places[:last]
	} else {
		f.pushAdjusted(values, len(places))
	}
	f.line = s.LastLine()
	for i := len(places) - 1; i >= 0; i-- {
		f.store(places[i], first+i)
	}
}

func (f *function) placeOf(target ast.Expr) place {
	if field, isField := target.(*ast.AttrGetExpr); isField {
		table := f.inRegister(field.Object)
		return place{lua.OP_SETTABLE, table, f.operand(field.Key)}
	}
	name := target.(*ast.IdentExpr).Value
	switch v := f.lookUp(name); {
	case v == nil:
		return place{opcode: lua.OP_SETGLOBAL, index: f.constant(lua.LString(name))}
	case v.owner == f:
		return place{opcode: lua.OP_MOVE, index: v.register}
	default:
		f.line = target.LastLine()
		return place{opcode: lua.OP_SETUPVAL, index: f.upvalue(v)}
	}
}

// detach makes places use a copy of a local that is assigned before them, as in "t[i], i = 1, 2".
func (f *function) detach(places []place, register int) {
	isNeeded := false
	for i := range places {
		for _, operand := range []*int{&places[i].index, &places[i].key} {
			if places[i].opcode == lua.OP_SETTABLE && *operand == register {
				*operand, isNeeded = f.free, true
			}
		}
	}
	if isNeeded {
		f.emit(lua.OP_MOVE, f.reserve(1), register, 0)
	}
}

func (f *function) storeExpression(p place, value ast.Expr, line int) {
	var operand int
	switch p.opcode {
	case lua.OP_MOVE:
		f.evaluate(p.index, value)
		return
	case lua.OP_SETTABLE:
		operand = f.operand(value)
	default:
		operand = f.inRegister(value)
	}
	f.line = line
	f.store(p, operand)
}

// store generates the assignment of a register. A table can also get a constant.
func (f *function) store(p place, value int) {
	switch p.opcode {
	case lua.OP_MOVE:
		f.emit(p.opcode, p.index, value, 0)
	case lua.OP_SETTABLE:
		f.emit(p.opcode, p.index, p.key, value)
	default:
		f.emitWide(p.opcode, value, p.index)
	}
}
