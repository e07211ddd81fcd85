package script

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
)

// A random program logs values, and returns the log. It does nothing that Lua leaves open: it takes the length only of
// tables without holes, and depends neither on the order of keys nor on addresses. Nor does it take roots, whose last digit
// depends on the C library, or log the sign of a zero, which depends on the order of a function's constants.

// prelude defines the helpers of all programs. T ends a program that runs for long, S keeps a string short, and O makes
// an object whose metamethods log their calls.
const prelude = `local log, fuel = {}, 150
local function T() fuel = fuel - 1 if fuel < 0 then error('no fuel', 0) end end
local function S(v) return type(v) == 'string' and v:sub(1, 6) or v end
local function show(v, depth)
	if type(v) == 'number' then return string.format('%.17g', v + 0) elseif type(v) == 'string' then return "'" .. v .. "'" end
	if type(v) == 'boolean' then return tostring(v) elseif type(v) ~= 'table' or depth == 0 then return type(v) end
	local parts = {}
	for key, value in next, v do parts[#parts + 1] = show(key, 0) .. '=' .. show(value, depth - 1) end
	table.sort(parts)
	return '{' .. table.concat(parts, ',') .. '}'
end
local function L(...) for i = 1, select('#', ...) do log[#log + 1] = show(select(i, ...), 1) end log[#log + 1] = ';' return ... end
local meta = {}
for event, result in pairs{add = 1, sub = 2, mul = 3, div = 4, mod = 5, pow = 6, unm = 7, len = 8, concat = 'c', lt = 0, eq = 0, newindex = 0} do
	meta['__' .. event] = function(...) L(event, ...) return result ~= 0 and result or #log % 2 == 0 end
end
meta.__index = function(o, key) L('index', key) return key == 'm' and L or key end
meta.__call = function(o, ...) L('call', ...) return ... end
local function O(id) return setmetatable({id = id}, meta) end
`

// kind is the type of an expression. Only operands of operators are sometimes of the wrong kind.
type kind int

const (
	kindNumber kind = iota
	kindString
	kindTable
	kindObject
	kindFunction
	kindAny
	// kindList is a table without holes. It is never of kindAny, through which it might get some.
	kindList
	kinds
)

type variable struct {
	name string
	kind kind
}

// generator writes one random program. Its statements end with a newline, or inside an expression with a tab.
type generator struct {
	random    *rand.Rand
	variables []variable
	// statementsLeft limits the size of the program.
	statementsLeft                            int
	isInLoop, isVararg, isInline, isCoroutine bool
}

func (g *generator) oneIn(n int) bool { return g.random.IntN(n) == 0 }

func pick[T any](g *generator, choices ...T) T { return choices[g.random.IntN(len(choices))] }

// times joins n results of a function.
func times(n int, separator string, item func(i int) string) string {
	items := make([]string, n)
	for i := range items {
		items[i] = item(i)
	}
	return strings.Join(items, separator)
}

// newVariable returns a variable that is not in scope yet. There are so few names that they often shadow each other.
func (g *generator) newVariable(k kind) variable {
	return variable{fmt.Sprintf("%c%d", "nstofal"[k], g.random.IntN(4)), k}
}

func (g *generator) variableOf(k kind) (name string, ok bool) {
	matches := slices.DeleteFunc(slices.Clone(g.variables), func(v variable) bool { return v.kind != k })
	if len(matches) == 0 {
		return "", false
	}
	return pick(g, matches...).name, true
}

// expression is a source text with the precedence of its outermost operator.
type expression struct {
	text       string
	precedence int
}

const (
	precedenceUnary   = 7
	precedenceLiteral = 9
	precedencePrefix  = 10
)

// within returns the text of an operand that needs at least the given precedence.
func (g *generator) within(precedence int, e expression) string {
	if e.precedence < precedence || g.oneIn(20) {
		return "(" + e.text + ")"
	}
	return e.text
}

func (g *generator) binary(left expression, operator string, right expression) expression {
	precedence := map[string]int{"or": 1, "and": 2, "..": 4, "+": 5, "-": 5, "*": 6, "/": 6, "%": 6, "^": 8}[operator]
	if precedence == 0 {
		precedence = 3
	}
	if operator == ".." || operator == "^" {
		return expression{g.within(precedence+1, left) + " " + operator + " " + g.within(precedence, right), precedence}
	}
	return expression{g.within(precedence, left) + " " + operator + " " + g.within(precedence+1, right), precedence}
}

func (g *generator) unary(operator string, e expression) expression {
	return expression{operator + " " + g.within(precedenceUnary, e), precedenceUnary}
}

func literal(text string) expression { return expression{text, precedenceLiteral} }
func prefix(text string) expression  { return expression{text, precedencePrefix} }

// operand is like expression, but may return an object, or a value on which the operator fails.
func (g *generator) operand(k kind, depth int) expression {
	switch {
	case g.oneIn(12):
		return g.expression(kindObject, depth)
	case g.oneIn(60):
		return g.expression(kindAny, depth)
	case k == kindNumber && g.oneIn(12):
		return literal(pick(g, `"10"`, `"010"`, `' 0x1F '`, `"1e2"`, `"-.5"`, "ARGV[2]"))
	}
	return g.expression(k, depth)
}

func (g *generator) text(k kind, depth int) string { return g.expression(k, depth).text }

func (g *generator) expression(k kind, depth int) expression {
	if name, ok := g.variableOf(k); ok && g.oneIn(max(depth, 0)+2) {
		return prefix(name)
	}
	depth--
	if depth >= 0 && k != kindList && g.oneIn(8) {
		chosen := g.binary(g.expression(kindAny, depth), "and", g.expression(k, depth))
		return g.binary(chosen, "or", g.expression(k, depth))
	}
	switch k {
	case kindNumber:
		return g.number(depth)
	case kindString:
		return g.string(depth)
	case kindTable:
		return g.table(depth)
	case kindObject:
		return prefix(fmt.Sprintf("O(%d)", g.random.IntN(3)))
	case kindFunction:
		if depth < 0 || g.statementsLeft <= 0 {
			return prefix(pick(g, "L", "S"))
		}
		outer := g.isInline
		g.isInline = true
		defer func() { g.isInline = outer }()
		return literal("function" + g.function(2))
	case kindList:
		return literal("{" + times(g.random.IntN(4), ", ", func(int) string { return g.text(kindNumber, depth) }) + "}")
	}
	return g.any(depth)
}

func (g *generator) number(depth int) expression {
	switch choice := g.random.IntN(12); {
	case depth < 0, choice < 2:
		return literal(pick(g, "0", "1", "1", "2", "3", "7", "10", "255", "0.5", ".25", "3.", "1e18", "2E-3", "0xff", "0XA", "010", "9007199254740993"))
	case choice == 2:
		return g.unary("-", g.operand(kindNumber, depth))
	case choice == 3:
		return g.unary("#", g.expression(pick(g, kindString, kindList, kindObject), depth))
	case choice == 4:
		return g.binary(g.operand(kindNumber, depth), "^", literal(pick(g, "2", "4", "1", "0")))
	case choice == 5:
		return prefix("select('#', " + g.list(1, depth) + ")")
	}
	return g.binary(g.operand(kindNumber, depth), pick(g, "+", "-", "*", "/", "%"), g.operand(kindNumber, depth))
}

func (g *generator) string(depth int) expression {
	if depth < 0 || g.oneIn(3) {
		return literal(pick(g, `""`, `"a"`, `'b'`, `"m"`, `"id"`, `"5"`, `"\65\t\"\q"`, `'\0z'`, `"é%d"`, " [[x]] ", " [==[a]]b]=]]==] "))
	}
	if g.oneIn(4) {
		return prefix(g.within(precedencePrefix, g.expression(kindString, depth)) + pick(g, ":upper()", ":sub(2)", ":rep(1)"))
	}
	// Only one operand may be long, so that a loop cannot double a string.
	e := g.operand(pick(g, kindString, kindNumber), depth)
	for range 1 + g.random.IntN(3) {
		short := pick(g, g.expression(kindNumber, depth), g.string(-1), prefix("S("+g.operand(kindString, depth).text+")"))
		if g.oneIn(2) {
			e = g.binary(short, "..", e)
		} else {
			e = g.binary(e, "..", short)
		}
	}
	return e
}

func (g *generator) table(depth int) expression {
	count := g.random.IntN(5)
	if depth < 0 {
		count = 0
	} else if g.oneIn(15) {
		count, depth = pick(g, 50, 100)-2+g.random.IntN(5), 0
	}
	fields := times(count, pick(g, ", ", "; "), func(int) string {
		switch g.random.IntN(8) {
		case 0:
			return pick(g, "a", "b", "m", "goto") + " = " + g.text(kindAny, depth)
		case 1:
			return "[ " + g.key(depth) + " ] = " + g.text(kindAny, depth)
		}
		return g.text(kindAny, depth)
	})
	if count > 0 {
		fields += pick(g, "", ",", ", "+g.multiple(depth))
	}
	return literal("{" + fields + "}")
}

func (g *generator) key(depth int) string {
	if g.oneIn(2) {
		return pick(g, "1", "2", "3", "'a'", "true")
	}
	return g.operand(pick(g, kindNumber, kindString), depth).text
}

// field returns an expression that can also be assigned.
func (g *generator) field(depth int) string {
	table := g.within(precedencePrefix, g.operand(kindTable, depth))
	return table + pick(g, ".a", ".b", "[ "+g.key(depth)+" ]")
}

func (g *generator) any(depth int) expression {
	switch choice := g.random.IntN(16); {
	case choice < 2:
		return literal(pick(g, "nil", "true", "false"))
	case depth < 0, choice < 6:
		return g.expression(kind(g.random.IntN(int(kindAny))), depth+1)
	case choice < 9:
		return g.binary(g.expression(kindAny, depth), pick(g, "and", "or"), g.expression(kindAny, depth))
	case choice == 9:
		return g.unary("not", g.expression(kindAny, depth))
	case choice == 10:
		k := pick(g, kindAny, kindNumber, kindObject)
		return g.binary(g.expression(k, depth), pick(g, "==", "~="), g.expression(k, depth))
	case choice < 13:
		k := pick(g, kindNumber, kindNumber, kindString, kindObject)
		right := g.expression(k, depth)
		if g.oneIn(20) {
			right = g.expression(kindAny, depth)
		}
		return g.binary(g.expression(k, depth), pick(g, "<", "<=", ">", ">="), right)
	case choice == 13:
		return prefix(g.field(depth))
	}
	return literal(g.multiple(depth))
}

// multiple returns an expression with any number of values.
func (g *generator) multiple(depth int) string {
	switch {
	case g.isVararg && g.oneIn(3):
		return "..."
	case g.oneIn(5):
		return "unpack(" + pick(g, "ARGV", g.text(kindList, depth-1)) + ")"
	}
	return g.call(depth - 1)
}

func (g *generator) call(depth int) string {
	switch {
	case g.isCoroutine && g.oneIn(3):
		return "coroutine.yield(" + g.list(0, depth) + ")"
	case g.oneIn(6):
		return g.within(precedencePrefix, g.operand(kindObject, depth)) + ":m" + g.arguments(depth)
	}
	return g.within(precedencePrefix, g.operand(kindFunction, depth)) + g.arguments(depth)
}

func (g *generator) arguments(depth int) string {
	if g.oneIn(8) {
		return pick(g, "'s'", g.table(depth).text)
	}
	return "(" + g.list(0, depth) + ")"
}

// list returns at least the given number of expressions.
func (g *generator) list(least, depth int) string {
	return times(least+g.random.IntN(3), ", ", func(int) string { return g.text(kindAny, depth) })
}

// function returns the parameters and the body of a function.
func (g *generator) function(depth int) string {
	outer := *g
	defer func() { g.variables, g.isInLoop, g.isVararg = outer.variables, outer.isInLoop, outer.isVararg }()
	g.isInLoop, g.isVararg = false, g.oneIn(3)
	names := g.declare(slices.Repeat([]kind{kindAny}, g.random.IntN(3))...)
	if g.isVararg {
		names = append(names, "...")
		g.variables = append(g.variables, variable{"arg", kindAny})
	}
	return "(" + strings.Join(names, ", ") + ") T()" + g.block(depth) + "end"
}

// declare brings new variables into scope, and returns their names.
func (g *generator) declare(of ...kind) (names []string) {
	for _, k := range of {
		v := g.newVariable(k)
		g.variables = append(slices.Clip(g.variables), v)
		names = append(names, v.name)
	}
	return names
}

func (g *generator) separator() string {
	if g.isInline {
		return "\t"
	}
	return "\n"
}

// block returns statements in a scope of their own.
func (g *generator) block(depth int) string {
	defer func(outer []variable) { g.variables = outer }(g.variables)
	return g.statements(1+g.random.IntN(4), depth)
}

func (g *generator) statements(count, depth int) string {
	text := g.separator()
	for ; count > 0 && g.statementsLeft > 0; count-- {
		g.statementsLeft--
		text += g.statement(depth-1) + pick(g, "", "", ";", " --[[ c ]]") + g.separator()
	}
	switch {
	case g.isInLoop && g.oneIn(6):
		text += "break" + g.separator()
	case g.oneIn(6):
		text += "return " + pick(g, g.list(0, 2), g.call(1)) + g.separator()
	}
	return text
}

func (g *generator) statement(depth int) string {
	switch choice := g.random.IntN(20); {
	case choice < 4:
		return g.declaration()
	case choice < 8:
		return g.assignment()
	case choice < 11, depth < 0:
		return pick(g, "L("+g.list(1, 3)+")", g.logVariables(), "do "+g.call(2)+" end")
	case choice < 13:
		text := times(1+g.random.IntN(3), "else", func(int) string { return "if " + g.text(kindAny, 3) + " then" + g.block(depth) })
		return text + pick(g, "", "else"+g.block(depth)) + "end"
	case choice < 16:
		return g.loop(depth)
	case choice == 16:
		return "do" + g.block(depth) + "end"
	case choice == 17:
		return g.definition(depth)
	}
	return g.protected(depth)
}

func (g *generator) logVariables() string {
	return "L(" + times(min(len(g.variables), 6), ", ", func(int) string { return pick(g, g.variables...).name }) + ")"
}

func (g *generator) declaration() string {
	of := make([]kind, 1+g.random.IntN(3))
	for i := range of {
		of[i] = kind(g.random.IntN(int(kinds)))
	}
	values := g.values(of)
	return strings.TrimSuffix("local "+strings.Join(g.declare(of...), ", ")+" = "+values, " = ")
}

// values returns a list for variables of the given kinds. It may have too many values, or too few for those of kindAny.
func (g *generator) values(of []kind) string {
	count := len(of)
	for count > 0 && of[count-1] == kindAny && g.oneIn(2) {
		count--
	}
	values := times(count, ", ", func(i int) string { return g.text(of[i], g.random.IntN(4)) })
	if g.oneIn(5) {
		values = strings.TrimPrefix(values+", "+pick(g, g.multiple(2), g.list(1, 1)), ", ")
	}
	return values
}

func (g *generator) assignment() string {
	if list, ok := g.variableOf(kindList); ok && g.oneIn(6) {
		return list + "[#" + list + " + 1] = " + g.text(kindNumber, 0)
	}
	of := make([]kind, 1+g.random.IntN(3))
	targets := times(len(of), ", ", func(i int) string {
		if len(g.variables) == 0 || g.oneIn(3) {
			of[i] = kindAny
			return g.field(g.random.IntN(2))
		}
		v := pick(g, g.variables...)
		of[i] = v.kind
		return v.name
	})
	values := g.values(of)
	if values == "" {
		values = "nil"
	}
	// A statement that begins with a parenthesis would continue the previous one.
	return "do " + targets + " = " + values + " end"
}

func (g *generator) loop(depth int) string {
	outer := *g
	defer func() { g.variables, g.isInLoop = outer.variables, outer.isInLoop }()
	g.isInLoop = true
	var head string
	switch g.random.IntN(5) {
	case 0:
		head = "while " + g.text(kindAny, 2)
	case 1:
		return "repeat T()" + g.statements(1+g.random.IntN(3), depth) + "until " + g.text(kindAny, 2)
	case 2:
		values := pick(g, "ipairs("+g.text(kindList, 1)+")", "next, {"+g.text(kindString, 1)+"}", g.operand(kindFunction, 1).text+", "+g.list(1, 1))
		head = "for " + strings.Join(g.declare(slices.Repeat([]kind{kindAny}, 1+g.random.IntN(4))...), ", ") + " in " + values
	default:
		bound := func(usual ...string) string { return pick(g, append(usual, g.operand(kindNumber, 1).text)...) }
		bounds := bound("1", "0", "3") + ", " + bound("2", "3", "'1'") + pick(g, "", ", "+bound("1", "-1", "0.75"))
		head = "for " + g.declare(kindNumber)[0] + " = " + bounds
	}
	return head + " do T()" + g.block(depth) + "end"
}

func (g *generator) definition(depth int) string {
	if table, ok := g.variableOf(kindTable); ok && g.oneIn(2) {
		return "function " + table + pick(g, ".a", ":m", ".a.b") + g.function(depth)
	}
	if name, ok := g.variableOf(kindFunction); ok && g.oneIn(3) {
		return "function " + name + g.function(depth)
	}
	return "local function " + g.declare(kindFunction)[0] + g.function(depth)
}

// protected returns a statement that catches errors. Their messages go only into the log.
func (g *generator) protected(depth int) string {
	switch g.random.IntN(6) {
	case 0:
		return "L(xpcall(function" + g.function(depth) + ", L))"
	case 1:
		return "L(pcall(function() error(" + g.text(kindAny, 1) + pick(g, "", ", 0", ", 2", ", 3") + ") end))"
	case 2, 3:
		defer func(outer bool) { g.isCoroutine = outer }(g.isCoroutine)
		g.isCoroutine = true
		body := "(function" + g.function(depth) + ")"
		g.isCoroutine = false
		return "do local co = coroutine." + pick(g,
			"create"+body+" for i = 1, 3 do L(coroutine.resume(co, "+g.list(1, 1)+")) L(coroutine.status(co)) end end",
			"wrap"+body+" for i = 1, 3 do L(pcall(function() return i, co("+times(g.random.IntN(3), ", ", func(int) string { return "i" })+") end)) end end")
	}
	return "L(pcall(function" + g.function(depth) + ", " + g.list(1, 1) + "))"
}

// padding returns declarations that bring a function close to a limit of its instructions.
func (g *generator) padding() string {
	switch g.random.IntN(8) {
	case 0:
		// Only the first 256 constants can be operands.
		return "local _ = {" + times(240+g.random.IntN(20), ", ", func(i int) string { return fmt.Sprint(1000 + i) }) + "}"
	case 1:
		return "local " + times(150+g.random.IntN(50), ", ", func(i int) string { return fmt.Sprint("p", i) })
	}
	return ""
}

// randomProgram returns what follows the prelude. Its parts are protected, so that an error ends only one of them.
func randomProgram(random *rand.Rand) string {
	g := &generator{random: random, isVararg: true}
	return times(3, "", func(int) string {
		g.variables, g.statementsLeft = nil, 20
		declarations := times(3, "\n", func(int) string { return g.declaration() })
		return "fuel = 150 L(pcall(function(...)\n" + g.padding() + "\n" + declarations + "\ndo" + g.statements(6, 3) + "end\n" +
			g.logVariables() + "\nend, 1, nil, 'v'))\n"
	})
}
