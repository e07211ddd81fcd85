package compiler

import (
	"strconv"

	"github.com/yuin/gopher-lua/ast"
)

// parser is a recursive descent parser. This file has its statements.
type parser struct {
	lexer lexer
	// token is the first token that has not been consumed.
	token token
	// line is the line of the last token that has been consumed.
	line     int
	function parsedFunction
	// levels is the current nesting; see levelsMax.
	levels int
	// height is the height of what has been parsed since the innermost beginSubtree.
	height int
}

// parsedFunction describes the innermost function.
type parsedFunction struct {
	// definedAt is 0 for the chunk itself.
	definedAt int
	isVararg  bool
	isInLoop  bool
}

func (p *parser) advance() {
	p.line = p.token.line
	p.token = p.lexer.next()
}

// lookAhead returns the kind of the token after the next one. As in Lua, the next token then counts as part of that
// token's line, so a line break between them makes no call ambiguous.
func (p *parser) lookAhead() tokenKind {
	ahead := p.lexer
	second := ahead.next()
	p.token.line = second.line
	return second.kind
}

// accept consumes the next token if it has the given kind.
func (p *parser) accept(kind tokenKind) bool {
	if p.token.kind != kind {
		return false
	}
	p.advance()
	return true
}

func (p *parser) fail(message string) { p.lexer.failNear(message, p.token.text) }

func (p *parser) expect(kind tokenKind) {
	if !p.accept(kind) {
		p.fail("'" + string(kind) + "' expected")
	}
}

// expectClosing is like expect, for the counterpart of a token in the given line.
func (p *parser) expectClosing(kind, opening tokenKind, line int) {
	if p.token.kind != kind && p.token.line != line {
		p.fail("'" + string(kind) + "' expected (to close '" + string(opening) + "' at line " + strconv.Itoa(line) + ")")
	}
	p.expect(kind)
}

func (p *parser) name() string {
	name := p.token.text
	p.expect(tokenName)
	return name
}

// names parses further names of a list.
func (p *parser) names(first string) []string {
	names := []string{first}
	for p.accept(",") {
		names = append(names, p.name())
	}
	return names
}

// at sets the line that errors of a node name.
func at[T ast.PositionHolder](line int, node T) T {
	node.SetLastLine(line)
	return node
}

// beginSubtree starts to measure the height of a subtree. Its result is the argument of endSubtree.
func (p *parser) beginSubtree() (siblings int) {
	siblings, p.height = p.height, 0
	return siblings
}

func (p *parser) endSubtree(siblings int) { p.height = max(p.height, siblings) }

const tooDeep = "chunk has too many syntax levels"

// addRoot counts a node above all that the current subtree has so far.
func (p *parser) addRoot() {
	p.height++
	if p.height > heightMax {
		fail(p.token.line, tooDeep)
	}
}

// enterLevel is like beginSubtree, for a subtree that counts as a level.
func (p *parser) enterLevel() (siblings int) {
	p.levels++
	if p.levels > levelsMax {
		fail(p.token.line, tooDeep)
	}
	return p.beginSubtree()
}

func (p *parser) leaveLevel(siblings int) {
	p.levels--
	p.height++
	p.endSubtree(siblings)
}

func (p *parser) isAtEndOfBlock() bool {
	switch p.token.kind {
	case "else", "elseif", "end", "until", tokenEOF:
		return true
	}
	return false
}

func (p *parser) block() (statements []ast.Stmt) {
	siblings := p.enterLevel()
	for isLast := false; !isLast && !p.isAtEndOfBlock(); p.accept(";") {
		isLast = p.token.kind == "return" || p.token.kind == "break"
		if p.accept("local") {
			statements = p.appendLocal(statements)
		} else {
			statements = append(statements, p.statement())
		}
	}
	p.leaveLevel(siblings)
	return statements
}

func (p *parser) loopBody() []ast.Stmt {
	outer := p.function
	p.function.isInLoop = true
	statements := p.block()
	p.function = outer
	return statements
}

func (p *parser) statement() ast.Stmt {
	line := p.token.line
	switch {
	case p.accept("if"):
		return p.ifStatement(line)
	case p.accept("while"):
		s := at(line, &ast.WhileStmt{Condition: p.expression()})
		p.expect("do")
		s.Stmts = p.loopBody()
		p.expectClosing("end", "while", line)
		return s
	case p.accept("do"):
		s := at(line, &ast.DoBlockStmt{Stmts: p.block()})
		p.expectClosing("end", "do", line)
		return s
	case p.accept("for"):
		s := p.forStatement()
		p.expectClosing("end", "for", line)
		return s
	case p.accept("repeat"):
		s := at(line, &ast.RepeatStmt{Stmts: p.loopBody()})
		p.expectClosing("until", "repeat", line)
		s.Condition = p.expression()
		return s
	case p.accept("function"):
		return p.functionStatement(line)
	case p.accept("return"):
		s := new(ast.ReturnStmt)
		if !p.isAtEndOfBlock() && p.token.kind != ";" {
			s.Exprs = p.expressions()
		}
		return at(p.line, s)
	case p.accept("break"):
		if !p.function.isInLoop {
			p.fail("no loop to break")
		}
		return at(line, new(ast.BreakStmt))
	}
	return p.callOrAssignment()
}

func (p *parser) ifStatement(line int) ast.Stmt {
	defer p.endSubtree(p.beginSubtree())
	first := p.branch()
	last := first
	for p.accept("elseif") {
		next := p.branch()
		p.addRoot()
		last.Else, last = []ast.Stmt{next}, next
	}
	if p.accept("else") {
		last.Else = p.block()
	}
	p.expectClosing("end", "if", line)
	return first
}

func (p *parser) branch() *ast.IfStmt {
	s := &ast.IfStmt{Condition: p.expression()}
	p.expect("then")
	at(p.line, s).Then = p.block()
	return s
}

// forStatement parses a loop up to its "end".
func (p *parser) forStatement() ast.Stmt {
	name := p.name()
	if p.accept("=") {
		s := &ast.NumberForStmt{Name: name, Init: p.expression()}
		p.expect(",")
		s.Limit = p.expression()
		s.Step = p.number(1)
		if p.accept(",") {
			s.Step = p.expression()
		}
		p.expect("do")
		at(p.line, s).Stmts = p.loopBody()
		return s
	}
	if p.token.kind != "," && p.token.kind != "in" {
		p.fail("'=' or 'in' expected")
	}
	s := &ast.GenericForStmt{Names: p.names(name)}
	p.expect("in")
	at(p.token.line, s).Exprs = p.expressions()
	p.expect("do")
	s.Stmts = p.loopBody()
	return s
}

func (p *parser) functionStatement(line int) ast.Stmt {
	defer p.endSubtree(p.beginSubtree())
	var target ast.Expr = p.variable()
	for p.accept(".") {
		target = p.field(target)
	}
	var parameters []string
	if p.accept(":") {
		target = p.field(target)
		parameters = []string{"self"}
	}
	return at(line, &ast.AssignStmt{Lhs: []ast.Expr{target}, Rhs: []ast.Expr{p.functionBody(line, parameters)}})
}

// appendLocal parses what follows "local".
func (p *parser) appendLocal(statements []ast.Stmt) []ast.Stmt {
	if p.accept("function") {
		// The function can see its own name.
		target := p.variable()
		declaration := at(p.line, &ast.LocalAssignStmt{Names: []string{target.Value}})
		function := p.functionBody(p.token.line, nil)
		return append(statements, declaration, at(p.line, &ast.AssignStmt{Lhs: []ast.Expr{target}, Rhs: []ast.Expr{function}}))
	}
	s := &ast.LocalAssignStmt{Names: p.names(p.name())}
	at(p.line, s)
	if p.accept("=") {
		s.Exprs = p.expressions()
	}
	return append(statements, s)
}

func (p *parser) callOrAssignment() ast.Stmt {
	target, isInParentheses := p.suffixed()
	if _, isCall := target.(*ast.FuncCallExpr); isCall && !isInParentheses {
		return at(p.line, &ast.FuncCallStmt{Expr: target})
	}
	s := new(ast.AssignStmt)
	for {
		if _, isCall := target.(*ast.FuncCallExpr); isCall || isInParentheses {
			p.fail("syntax error")
		}
		s.Lhs = append(s.Lhs, target)
		if !p.accept(",") {
			break
		}
		target, isInParentheses = p.suffixed()
		if limit := levelsMax - p.levels; len(s.Lhs) > limit {
			fail(p.token.line, limitMessage(p.function.definedAt, limit, "variables in assignment"))
		}
	}
	p.expect("=")
	s.Rhs = p.expressions()
	return at(p.line, s)
}
