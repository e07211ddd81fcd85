package compiler

import (
	"strconv"

	lua "github.com/yuin/gopher-lua"
	"github.com/yuin/gopher-lua/ast"
)

// These limits are those of Lua 5.1.
const (
	// levelsMax limits the nesting of blocks and expressions.
	levelsMax   = 200
	localsMax   = 200
	upvaluesMax = 60
	// registersMax is the first number of registers that is too high.
	registersMax = 250
)

// heightMax limits the height of the syntax tree, because its users are recursive. A chain such as "a + b + c" or a run
// of "elseif" is as high as it is long, but counts as one of levelsMax.
const heightMax = 4000

// Error is a mistake in the source.
type Error struct {
	Line    int
	Message string
}

func (e *Error) Error() string { return strconv.Itoa(e.Line) + ": " + e.Message }

// fail ends Parse or Generate with an error.
func fail(line int, message string) { panic(&Error{line, message}) }

// catch stores the error of fail. It must be deferred.
func catch(err *error) {
	switch e := recover().(type) {
	case nil:
	case *Error:
		*err = e
	default:
		panic(e)
	}
}

// limitMessage returns the error for a function that has too much of something. definedAt is 0 for the chunk itself.
func limitMessage(definedAt, limit int, what string) string {
	function := "main function"
	if definedAt != 0 {
		function = "function at line " + strconv.Itoa(definedAt)
	}
	return function + " has more than " + strconv.Itoa(limit) + " " + what
}

// Parse returns the statements of a source, or an *Error.
func Parse(source string) (chunk []ast.Stmt, err error) {
	defer catch(&err)
	p := &parser{lexer: newLexer(source), function: parsedFunction{isVararg: true}}
	p.advance()
	statements := p.block()
	p.expect(tokenEOF)
	return statements, nil
}

// Generate returns the code for a result of Parse, or an *Error. The name appears in the errors of the running code.
func Generate(chunk []ast.Stmt, name string) (proto *lua.FunctionProto, err error) {
	defer catch(&err)
	f := newFunction(nil, &lua.FunctionProto{SourceName: name, IsVarArg: lua.VarArgIsVarArg})
	f.body(chunk, 1 /* lastLine */)
	return f.proto, nil
}

// Estimates of the memory that the parts of generated code take.
const (
	functionBytes    = 256
	instructionBytes = 4 + 8
	// namedBytes is the memory of a constant, a local or an upvalue, excluding its text.
	namedBytes = 48
)

// CodeBytes estimates the memory of a result of Generate, excluding the texts of names and strings.
func CodeBytes(proto *lua.FunctionProto) int {
	bytes := functionBytes + instructionBytes*cap(proto.Code) + namedBytes*(cap(proto.Constants)+cap(proto.DbgLocals)+cap(proto.DbgUpvalues))
	for _, inner := range proto.FunctionPrototypes {
		bytes += CodeBytes(inner)
	}
	return bytes
}

// tokenBytesMax is how much memory the tree and the code take for one token, at most.
const tokenBytesMax = 144

// WorkBytes returns how much memory Parse and Generate need for a source, at most.
func WorkBytes(source string) (bytes int) {
	// The parser gets no further than a lexical error either.
	defer catch(new(error))
	bytes = 2 * len(source)
	for l := newLexer(source); l.next().kind != tokenEOF; {
		bytes += tokenBytesMax
	}
	return bytes
}
