package compiler

import "github.com/yuin/gopher-lua/ast"

func (p *parser) expressions() []ast.Expr {
	list := []ast.Expr{p.expression()}
	for p.accept(",") {
		list = append(list, p.expression())
	}
	return list
}

func (p *parser) expression() ast.Expr { return p.operation(0) }

// unaryPrecedence lies between those of "*" and "^".
const unaryPrecedence = 7

// precedenceOf returns how tightly a binary operator binds, or 0 for any other token.
func precedenceOf(kind tokenKind) int {
	switch kind {
	case "or":
		return 1
	case "and":
		return 2
	case "==", "~=", "<", "<=", ">", ">=":
		return 3
	case "..":
		return 4
	case "+", "-":
		return 5
	case "*", "/", "%":
		return 6
	case "^":
		return 8
	}
	return 0
}

// operation parses an expression up to the first binary operator whose precedence does not exceed the given one.
func (p *parser) operation(precedence int) (e ast.Expr) {
	siblings := p.enterLevel()
	if operator := p.token.kind; p.accept("not") || p.accept("-") || p.accept("#") {
		e = p.unary(operator, p.operation(unaryPrecedence))
	} else {
		e = p.operand()
	}
	for operator := p.token.kind; precedenceOf(operator) > precedence; operator = p.token.kind {
		p.advance()
		right := precedenceOf(operator)
		if isRightAssociative := operator == ".." || operator == "^"; isRightAssociative {
			right--
		}
		e = p.binary(operator, e, p.operation(right))
		p.addRoot()
	}
	p.leaveLevel(siblings)
	return e
}

func (p *parser) operand() ast.Expr {
	switch t := p.token; {
	case p.accept(tokenNumber):
		return p.number(t.number)
	case p.accept(tokenString):
		return at(p.line, &ast.StringExpr{Value: t.value})
	case p.accept("nil"):
		return at(p.line, new(ast.NilExpr))
	case p.accept("true"), p.accept("false"):
		return p.boolean(t.kind == "true")
	case t.kind == "..." && !p.function.isVararg:
		p.fail("cannot use '...' outside a vararg function")
	case p.accept("..."):
		return at(p.line, new(ast.Comma3Expr))
	case t.kind == "{":
		return p.table()
	case p.accept("function"):
		return p.functionBody(p.token.line, nil)
	}
	e, _ := p.suffixed()
	return e
}

func (p *parser) variable() *ast.IdentExpr {
	e := &ast.IdentExpr{Value: p.name()}
	return at(p.line, e)
}

// field parses the name after a "." or ":".
func (p *parser) field(object ast.Expr) ast.Expr {
	key := &ast.StringExpr{Value: p.name()}
	p.addRoot()
	return at(p.line, &ast.AttrGetExpr{Object: object, Key: at(p.line, key)})
}

// suffixed parses a name or an expression in parentheses, and the indexes and calls that follow it.
func (p *parser) suffixed() (e ast.Expr, isInParentheses bool) {
	defer p.endSubtree(p.beginSubtree())
	switch line := p.token.line; {
	case p.accept("("):
		e, isInParentheses = firstValueOf(p.expression()), true
		p.expectClosing(")", "(", line)
	case p.token.kind == tokenName:
		e = p.variable()
	default:
		p.fail("unexpected symbol")
	}
	for ; ; isInParentheses = false {
		switch kind := p.token.kind; {
		case p.accept("."):
			e = p.field(e)
		case p.accept("["):
			key := p.expression()
			p.expect("]")
			p.addRoot()
			e = at(p.line, &ast.AttrGetExpr{Object: e, Key: key})
		case p.accept(":"):
			e = p.arguments(&ast.FuncCallExpr{Receiver: e, Method: p.name()})
		case kind == "(", kind == "{", kind == tokenString:
			e = p.arguments(&ast.FuncCallExpr{Func: e})
		default:
			return e, isInParentheses
		}
	}
}

// firstValueOf limits an expression to one value.
func firstValueOf(e ast.Expr) ast.Expr {
	switch e := e.(type) {
	case *ast.FuncCallExpr:
		e.AdjustRet = true
	case *ast.Comma3Expr:
		e.AdjustRet = true
	}
	return e
}

// arguments completes a call.
func (p *parser) arguments(call *ast.FuncCallExpr) ast.Expr {
	line := p.token.line
	switch p.token.kind {
	case "{", tokenString:
		call.Args = []ast.Expr{p.operand()}
	case "(":
		if line != p.line {
			p.fail("ambiguous syntax (function call x new statement)")
		}
		p.advance()
		if p.token.kind != ")" {
			call.Args = p.expressions()
		}
		p.expectClosing(")", "(", line)
	default:
		p.fail("function arguments expected")
	}
	p.addRoot()
	return at(line, call)
}

func (p *parser) table() ast.Expr {
	line := p.token.line
	p.advance()
	table := at(line, new(ast.TableExpr))
	for p.token.kind != "}" {
		table.Fields = append(table.Fields, p.tableField())
		if !p.accept(",") && !p.accept(";") {
			break
		}
	}
	p.expectClosing("}", "{", line)
	return table
}

func (p *parser) tableField() *ast.Field {
	field := new(ast.Field)
	switch {
	case p.accept("["):
		field.Key = p.expression()
		p.expect("]")
		p.expect("=")
	case p.token.kind == tokenName && p.lookAhead() == "=":
		field.Key = at(p.token.line, &ast.StringExpr{Value: p.token.text})
		p.advance()
		p.advance()
	}
	field.Value = p.expression()
	return field
}

// functionBody parses the parameters and the statements of a function. Line is where the result is defined.
func (p *parser) functionBody(line int, implicitParameters []string) ast.Expr {
	parameters := &ast.ParList{Names: implicitParameters}
	p.expect("(")
	for hasMore := p.token.kind != ")"; hasMore; hasMore = !parameters.HasVargs && p.accept(",") {
		switch {
		case p.token.kind == tokenName:
			parameters.Names = append(parameters.Names, p.name())
		case p.accept("..."):
			parameters.HasVargs = true
		default:
			p.fail("<name> or '...' expected")
		}
	}
	p.expect(")")
	outer := p.function
	p.function = parsedFunction{definedAt: line, isVararg: parameters.HasVargs}
	function := &ast.FunctionExpr{ParList: parameters, Stmts: p.block()}
	p.function = outer
	p.expectClosing("end", "function", line)
	function.SetLine(line)
	return at(p.line, function)
}
