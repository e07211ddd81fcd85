package compiler

import (
	"math"
	"strconv"

	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/ast"
)

// This file builds the syntax nodes of operators, and folds constant expressions such as 2*3. It must fold exactly what Lua
// does, because a script can observe the difference: in the sign of a zero, and in when a local is read.

func (p *parser) number(n float64) ast.Expr {
	return at(p.line, &ast.NumberExpr{Value: strconv.FormatFloat(n, 'g', -1, 64)})
}

func (p *parser) boolean(isTrue bool) ast.Expr {
	if isTrue {
		return at(p.line, new(ast.TrueExpr))
	}
	return at(p.line, new(ast.FalseExpr))
}

// numberIn returns the value of an expression that is a number.
func numberIn(e ast.Expr) (n float64, ok bool) {
	if literal, ok := e.(*ast.NumberExpr); ok {
		return ParseNumber(literal.Value)
	}
	return 0, false
}

// constantIn returns the value of an expression that is a constant, and otherwise nil.
func constantIn(e ast.Expr) lua.LValue {
	switch e := e.(type) {
	case *ast.NilExpr:
		return lua.LNil
	case *ast.TrueExpr:
		return lua.LTrue
	case *ast.FalseExpr:
		return lua.LFalse
	case *ast.StringExpr:
		return lua.LString(e.Value)
	case *ast.NumberExpr:
		n, _ := numberIn(e)
		return lua.LNumber(n)
	}
	return nil
}

func (p *parser) unary(operator tokenKind, operand ast.Expr) ast.Expr {
	switch operator {
	case "not":
		if v := constantIn(operand); v != nil {
			return p.boolean(lua.LVIsFalse(v))
		}
		return at(p.line, &ast.UnaryNotOpExpr{Expr: operand})
	case "-":
		if n, ok := numberIn(operand); ok {
			return p.number(-n)
		}
		return at(p.line, &ast.UnaryMinusOpExpr{Expr: operand})
	}
	return at(p.line, &ast.UnaryLenOpExpr{Expr: operand})
}

func (p *parser) binary(operator tokenKind, left, right ast.Expr) ast.Expr {
	switch operator {
	case "and", "or":
		if v := constantIn(left); v != nil && lua.LVAsBool(v) == (operator == "and") {
			return firstValueOf(right)
		}
		return at(p.line, &ast.LogicalOpExpr{Operator: string(operator), Lhs: left, Rhs: right})
	case "==", "~=", "<", "<=", ">", ">=":
		return at(p.line, &ast.RelationalOpExpr{Operator: string(operator), Lhs: left, Rhs: right})
	case "..":
		return at(p.line, &ast.StringConcatOpExpr{Lhs: left, Rhs: right})
	}
	a, isLeftNumber := numberIn(left)
	b, isRightNumber := numberIn(right)
	if dividesByZero := operator == "/" && b == 0; isLeftNumber && isRightNumber && !dividesByZero {
		if n := Calculate(arithmeticOpcode(string(operator)), a, b); !math.IsNaN(n) {
			return p.number(n)
		}
	}
	return at(p.line, &ast.ArithmeticOpExpr{Operator: string(operator), Lhs: left, Rhs: right})
}
