package compiler

import (
	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/ast"
)

// This file generates Lua bytecode for expressions. Registers are used like a stack, and f.free is the first unused one.

// isMultiple reports whether an expression at the end of a list may have any number of values.
func isMultiple(e ast.Expr) bool {
	switch e := e.(type) {
	case *ast.FuncCallExpr:
		return !e.AdjustRet
	case *ast.Comma3Expr:
		return !e.AdjustRet
	}
	return false
}

// push puts one value into the next register, which it reserves and returns.
func (f *function) push(e ast.Expr) int {
	f.evaluate(f.free, e)
	return f.reserve(1)
}

// pushAll pushes all values of a list, and returns their number, or lua.MultRet if that is open.
func (f *function) pushAll(list []ast.Expr) int {
	for i, e := range list {
		if i == len(list)-1 && isMultiple(e) {
			f.multiple(e, lua.MultRet)
			f.reserve(1)
			return lua.MultRet
		}
		f.push(e)
	}
	return len(list)
}

// pushAdjusted evaluates a list, and leaves exactly n values.
func (f *function) pushAdjusted(list []ast.Expr, n int) {
	end := f.free + n
	for i, e := range list {
		if i == len(list)-1 && isMultiple(e) {
			results := max(end-f.free, 0)
			f.multiple(e, results)
			f.reserve(results)
		} else {
			f.push(e)
		}
	}
	if f.free < end {
		f.emit(lua.OP_LOADNIL, f.reserve(end-f.free), end-1, 0)
	}
	f.free = end
}

// multiple puts n values of a call or of "..." into the free registers, but does not reserve them.
func (f *function) multiple(e ast.Expr, n int) {
	if call, isCall := e.(*ast.FuncCallExpr); isCall {
		f.call(call, lua.OP_CALL, n)
		return
	}
	f.usesVararg = true
	f.emit(lua.OP_VARARG, f.free, n+1, 0)
}

// inRegister returns the register of a local. It pushes any other expression.
func (f *function) inRegister(e ast.Expr) int {
	if register, isLocal := f.registerOf(e); isLocal {
		return register
	}
	return f.push(e)
}

// operand is like inRegister, for an operand that may also be a constant.
func (f *function) operand(e ast.Expr) int {
	if v := constantIn(e); v != nil {
		if index := f.constant(v); index < ConstantBit {
			return index | ConstantBit
		}
	}
	return f.inRegister(e)
}

// evaluate puts one value into the target, which is a local or the first free register. It reserves nothing. A local keeps
// its old value until the last instruction, because the expression may use it or fail.
func (f *function) evaluate(target int, e ast.Expr) {
	free := f.free
	switch e := e.(type) {
	case *ast.IdentExpr:
		f.variable(target, e)
	case *ast.AttrGetExpr:
		table := f.inRegister(e.Object)
		f.emitFor(e, lua.OP_GETTABLE, target, table, f.operand(e.Key))
	case *ast.ArithmeticOpExpr:
		f.arithmetic(target, e)
	case *ast.StringConcatOpExpr:
		f.concat(target, e)
	case *ast.UnaryMinusOpExpr:
		f.emitFor(e, lua.OP_UNM, target, f.inRegister(e.Expr), 0)
	case *ast.UnaryNotOpExpr:
		f.emitFor(e, lua.OP_NOT, target, f.inRegister(e.Expr), 0)
	case *ast.UnaryLenOpExpr:
		f.emitFor(e, lua.OP_LEN, target, f.inRegister(e.Expr), 0)
	case *ast.RelationalOpExpr:
		var toTrue jumps
		f.jumpIf(true, e, &toTrue)
		f.emit(lua.OP_LOADBOOL, target, 0, 1 /* skips the next instruction */)
		f.land(toTrue)
		f.emit(lua.OP_LOADBOOL, target, 1, 0)
	case *ast.FunctionExpr:
		f.closure(target, e)
	case *ast.LogicalOpExpr:
		f.logical(e)
		// Even if this moves nothing, it keeps errors from naming the right operand as the origin of the value.
		f.emit(lua.OP_MOVE, target, free, 0)
	case *ast.TableExpr:
		f.table(e)
		f.move(target, free)
	case *ast.FuncCallExpr, *ast.Comma3Expr:
		f.multiple(e, 1)
		f.move(target, free)
	default:
		f.line = e.LastLine()
		f.emitWide(lua.OP_LOADK, target, f.constant(constantIn(e)))
	}
	f.free = free
}

// emitFor generates the instruction for the operation of a node, once its operands are evaluated.
func (f *function) emitFor(e ast.Expr, opcode, a, b, c int) {
	f.line = e.LastLine()
	f.emit(opcode, a, b, c)
}

func (f *function) move(target, source int) {
	if target != source {
		f.emit(lua.OP_MOVE, target, source, 0)
	}
}

func (f *function) variable(target int, e *ast.IdentExpr) {
	f.line = e.LastLine()
	switch v := f.lookUp(e.Value); {
	case v == nil:
		f.emitWide(lua.OP_GETGLOBAL, target, f.constant(lua.LString(e.Value)))
	case v.owner == f:
		f.move(target, v.register)
	default:
		f.emit(lua.OP_GETUPVAL, target, f.upvalue(v), 0)
	}
}

func (f *function) arithmetic(target int, e *ast.ArithmeticOpExpr) {
	var left, right int
	if _, isNumber := e.Lhs.(*ast.NumberExpr); isNumber {
		// A number needs no register while the other operand is evaluated.
		right = f.operand(e.Rhs)
		left = f.operand(e.Lhs)
	} else {
		left = f.operand(e.Lhs)
		right = f.operand(e.Rhs)
	}
	f.emitFor(e, arithmeticOpcode(e.Operator), target, left, right)
}

// concat generates one instruction for a whole chain, so that the result is copied only once.
func (f *function) concat(target int, e *ast.StringConcatOpExpr) {
	first, link := f.free, e
	for {
		f.push(link.Lhs)
		next, goesOn := link.Rhs.(*ast.StringConcatOpExpr)
		if !goesOn {
			break
		}
		link = next
	}
	f.emitFor(e, lua.OP_CONCAT, target, first, f.push(link.Rhs))
}

// logical puts the value of an "and" or "or" into the first free register.
func (f *function) logical(e *ast.LogicalOpExpr) {
	var toEnd jumps
	f.evaluate(f.free, e.Lhs)
	f.emit(lua.OP_TEST, f.free, 0, flag(e.Operator == "or"))
	f.emitJump(&toEnd, lua.OP_JMP, 0)
	f.evaluate(f.free, e.Rhs)
	f.land(toEnd)
}

func flag(isSet bool) int {
	if isSet {
		return 1
	}
	return 0
}

// jumpIf generates code that jumps if a condition has the given truth value, and goes on otherwise.
func (f *function) jumpIf(truth bool, condition ast.Expr, list *jumps) {
	free := f.free
	switch e := condition.(type) {
	case *ast.UnaryNotOpExpr:
		f.jumpIf(!truth, e.Expr, list)
		return
	case *ast.LogicalOpExpr:
		// The left operand decides an "or" if it is true, and an "and" if it is false.
		var toEnd jumps
		if decisive := e.Operator == "or"; decisive == truth {
			f.jumpIf(decisive, e.Lhs, list)
		} else {
			f.jumpIf(decisive, e.Lhs, &toEnd)
		}
		f.jumpIf(truth, e.Rhs, list)
		f.land(toEnd)
		return
	case *ast.RelationalOpExpr:
		f.compare(truth, e)
	default:
		if v := constantIn(e); v == nil {
			f.emit(lua.OP_TEST, f.inRegister(e), 0, flag(truth))
		} else if lua.LVAsBool(v) != truth {
			return
		}
	}
	f.emitJump(list, lua.OP_JMP, 0)
	f.free = free
}

// compare generates an instruction that skips the next one unless a comparison has the given truth value.
func (f *function) compare(truth bool, e *ast.RelationalOpExpr) {
	left := f.operand(e.Lhs)
	right := f.operand(e.Rhs)
	switch e.Operator {
	case "==":
		f.emitFor(e, lua.OP_EQ, flag(truth), left, right)
	case "~=":
		f.emitFor(e, lua.OP_EQ, flag(!truth), left, right)
	case "<":
		f.emitFor(e, lua.OP_LT, flag(truth), left, right)
	case "<=":
		f.emitFor(e, lua.OP_LE, flag(truth), left, right)
	case ">":
		f.emitFor(e, lua.OP_LT, flag(truth), right, left)
	default:
		f.emitFor(e, lua.OP_LE, flag(truth), right, left)
	}
}

// call puts the results of a call into the free registers, but does not reserve them.
func (f *function) call(e *ast.FuncCallExpr, opcode, results int) {
	base := f.free
	if e.Receiver == nil {
		f.push(e.Func)
	} else {
		receiver := f.inRegister(e.Receiver)
		f.free = base
		f.reserve(2)
		f.emitFor(e, lua.OP_SELF, base, receiver, f.operand(at(e.LastLine(), &ast.StringExpr{Value: e.Method})))
		f.free = base + 2
	}
	arguments := f.pushAll(e.Args)
	if arguments != lua.MultRet {
		arguments = f.free - (base + 1)
	}
	f.emitFor(e, opcode, base, arguments+1, results+1)
	f.free = base
}

// table puts a new table into the first free register. Its elements are pushed, and stored in batches.
func (f *function) table(e *ast.TableExpr) {
	elements := 0
	for _, field := range e.Fields {
		elements += flag(field.Key == nil)
	}
	table := f.reserve(1)
	f.emitFor(e, lua.OP_NEWTABLE, table, min(elements, bMax), min(len(e.Fields)-elements, bMax))
	batch := 1
	for i, field := range e.Fields {
		if f.free-(table+1) == lua.FieldsPerFlush {
			f.storeElements(table, lua.FieldsPerFlush, batch)
			batch++
		}
		switch free := f.free; {
		case field.Key != nil:
			f.storeExpression(place{lua.OP_SETTABLE, table, f.operand(field.Key)}, field.Value, field.Value.LastLine())
			f.free = free
		case i == len(e.Fields)-1 && isMultiple(field.Value):
			f.pushAll([]ast.Expr{field.Value})
			f.storeElements(table, 0, batch)
		default:
			f.push(field.Value)
		}
	}
	if count := f.free - (table + 1); count > 0 {
		f.storeElements(table, count, batch)
	}
}

// storeElements stores the values above a table in it. A count of 0 means all that a call or "..." has left.
func (f *function) storeElements(table, count, batch int) {
	if batch <= bMax {
		f.emit(lua.OP_SETLIST, table, count, batch)
	} else {
		f.emit(lua.OP_SETLIST, table, count, 0)
		f.emitWord(uint32(batch))
	}
	f.free = table + 1
}
