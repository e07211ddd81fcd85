package script

import (
	"reflect"
	"slices"

	"github.com/yuin/gopher-lua/ast"

	"github.com/flotilla-kv/flotilla/internal/keys/catalog"
)

// The Redis port orders the commands of a connection by their keys, before they run. So it must know in advance whether
// a script can use a key that is not in KEYS. Only the source can tell that. The analysis ignores scopes and the order of
// statements: a variable holds a declared key if all values that any variable of its name gets are declared keys.

// MayUseUndeclaredKeys reports whether a script may use keys other than those in KEYS. If in doubt, it returns true. It is
// not a method, because Script is public.
func MayUseUndeclaredKeys(s *Script) bool { return !s.declaresKeys }

// usage records how a script uses its names.
type usage struct {
	// values holds the expressions that are assigned to each name. nil stands for an unknown value.
	values map[string][]ast.Expr
	// parameters holds the parameters that have each name.
	parameters map[string][]parameter
	// calls holds the arguments of all calls of each name.
	calls map[string][][]ast.Expr
	// callers holds the names that may stand for redis.call or redis.pcall, including directCall.
	callers map[string]bool
	// escapes holds the names whose values are used in a way that the analysis does not follow.
	escapes map[string]bool
	// seenNames and seenParameters hold what isDeclared has examined or is examining. They count as declared, because
	// one failure decides the whole analysis.
	seenNames      map[string]bool
	seenParameters map[parameter]bool
}

// parameter is a parameter of the functions that are assigned to a name.
type parameter struct {
	function string
	index    int
}

// directCall is the name under which usage.calls has the calls of redis.call and redis.pcall themselves.
const directCall = "redis.call"

// declaresKeys reports whether all keys of all commands that a script can call come unchanged from KEYS.
func declaresKeys(chunk []ast.Stmt) bool {
	u := &usage{
		values: make(map[string][]ast.Expr), parameters: make(map[string][]parameter), calls: make(map[string][][]ast.Expr),
		callers: map[string]bool{directCall: true}, escapes: make(map[string]bool),
		seenNames: make(map[string]bool), seenParameters: make(map[parameter]bool),
	}
	u.visit(chunk)
	// With these names, a script can change KEYS or call commands unnoticed.
	for _, name := range []string{"KEYS", "redis", "_G", "getfenv", "setfenv", "load", "loadstring"} {
		if u.escapes[name] || len(u.values[name])+len(u.parameters[name])+len(u.calls[name]) > 0 {
			return false
		}
	}
	for name := range u.callers {
		if u.escapes[name] || slices.ContainsFunc(u.calls[name], u.mayUseOtherKeys) {
			return false
		}
	}
	return true
}

// visit records the usage in a node of the syntax tree, or in a slice of nodes.
func (u *usage) visit(node any) {
	switch n := node.(type) {
	case *ast.IdentExpr:
		u.escapes[n.Value] = true
	case *ast.AttrGetExpr:
		_, isLiteral := n.Key.(*ast.StringExpr)
		isHelper := variableIn(n.Object) == "redis" && isLiteral && !isRedisCall(n)
		if !isHelper {
			u.visitTable(n.Object)
			u.visit(n.Key)
		}
	case *ast.UnaryLenOpExpr:
		u.visitTable(n.Expr)
	case *ast.FuncCallExpr:
		u.visitCall(n)
	case *ast.FunctionExpr:
		u.assignUnknown(n.ParList.Names...)
		u.visit(n.Stmts)
	case *ast.AssignStmt:
		u.assign(n.Lhs, n.Rhs)
	case *ast.LocalAssignStmt:
		var targets []ast.Expr
		for _, name := range n.Names {
			targets = append(targets, &ast.IdentExpr{Value: name})
		}
		u.assign(targets, n.Exprs)
	case *ast.NumberForStmt:
		u.assignUnknown(n.Name)
		u.visitChildren(n)
	case *ast.GenericForStmt:
		if len(n.Names) == 2 && passesKeysTo(n.Exprs[0], "ipairs", "pairs") {
			u.assignUnknown(n.Names[0])
		} else {
			u.assignUnknown(n.Names...)
		}
		u.visitChildren(n)
	default:
		u.visitChildren(n)
	}
}

func (u *usage) visitChildren(node any) {
	switch v := reflect.Indirect(reflect.ValueOf(node)); v.Kind() {
	case reflect.Slice:
		for i := range v.Len() {
			u.visit(v.Index(i).Interface())
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if field := v.Field(i); field.Kind() != reflect.Struct && field.CanInterface() {
				u.visit(field.Interface())
			}
		}
	}
}

// visitTable visits a table that is only read.
func (u *usage) visitTable(table ast.Expr) {
	if variableIn(table) != "KEYS" {
		u.visit(table)
	}
}

func (u *usage) visitCall(call *ast.FuncCallExpr) {
	switch name := variableIn(call.Func); {
	case passesKeysTo(call, "ipairs", "pairs", "unpack"):
		u.visit(call.Args[1:])
		return
	case isRedisCall(call.Func):
		u.calls[directCall] = append(u.calls[directCall], call.Args)
	case name != "":
		u.calls[name] = append(u.calls[name], call.Args)
	default:
		u.visit(call.Func)
		u.visit(call.Receiver)
	}
	u.visit(call.Args)
}

// assign records an assignment.
func (u *usage) assign(targets, values []ast.Expr) {
	for i, target := range targets {
		if name := variableIn(target); name != "" && len(values) > 0 {
			u.values[name] = append(u.values[name], valueAt(values, i))
		} else if field, isField := target.(*ast.AttrGetExpr); isField {
			u.visitChildren(field)
		}
	}
	for i, value := range values {
		name := ""
		if i < len(targets) {
			name = variableIn(targets[i])
		}
		switch function, isFunction := value.(*ast.FunctionExpr); {
		case name != "" && isRedisCall(value):
			u.callers[name] = true
		case name != "" && isFunction:
			for index, parameterName := range function.ParList.Names {
				u.parameters[parameterName] = append(u.parameters[parameterName], parameter{name, index})
			}
			u.visit(function.Stmts)
		default:
			u.visit(value)
		}
	}
}

func (u *usage) assignUnknown(names ...string) {
	for _, name := range names {
		u.values[name] = append(u.values[name], nil)
	}
}

// extraValues is how many values a final call such as unpack(ARGV) is taken to add beyond a command's minimum. It is
// enough to reach another key of any command that takes a list of them.
const extraValues = 3

// mayUseOtherKeys reports whether a call of redis.call may use a key that is not declared.
func (u *usage) mayUseOtherKeys(values []ast.Expr) bool {
	args := make([][]byte, len(values))
	for i, value := range values {
		switch literal := value.(type) {
		case *ast.StringExpr:
			args[i] = []byte(literal.Value)
		case *ast.NumberExpr:
			args[i] = []byte(literal.Value)
		}
	}
	if len(args) == 0 {
		return false
	}
	command := catalog.Find(args)
	if command == nil || len(command.Subs) > 0 || slices.Contains([]string{"select", "move", "copy", "sort", "sort_ro"}, command.Name) {
		// These commands reach other databases, or keys that match a pattern.
		return true
	}
	if isMultiple(values[len(values)-1]) {
		count := command.Arity
		if count < 0 {
			count = max(-count, len(args)) + extraValues
		}
		args = append(args, make([][]byte, max(count-len(args), 0))...)
	}
	if !command.Takes(len(args)) {
		return false // The call fails.
	}
	positions, ok := command.KeysOf(args)
	if !ok || len(positions) == 0 {
		return command.InDatabase
	}
	return slices.ContainsFunc(positions, func(i int) bool { return !u.isDeclared(valueAt(values, i)) })
}

// isDeclared reports whether the values of an expression are elements of KEYS.
func (u *usage) isDeclared(value ast.Expr) bool {
	switch v := value.(type) {
	case *ast.AttrGetExpr:
		return variableIn(v.Object) == "KEYS"
	case *ast.IdentExpr:
		if u.seenNames[v.Value] {
			return true
		}
		u.seenNames[v.Value] = true
		return all(u.values[v.Value], u.isDeclared) && all(u.parameters[v.Value], u.getsDeclaredKeys)
	}
	return passesKeysTo(value, "unpack")
}

func (u *usage) getsDeclaredKeys(p parameter) bool {
	if u.seenParameters[p] {
		return true
	}
	u.seenParameters[p] = true
	return !u.escapes[p.function] && all(u.calls[p.function], func(args []ast.Expr) bool {
		return len(args) == 0 || u.isDeclared(valueAt(args, p.index))
	})
}

func all[T any](list []T, holds func(T) bool) bool {
	return !slices.ContainsFunc(list, func(element T) bool { return !holds(element) })
}

// valueAt returns the only expression of a list that can yield value i. The list must not be empty.
func valueAt(values []ast.Expr, i int) ast.Expr { return values[min(i, len(values)-1)] }

// isMultiple reports whether an expression may have several values.
func isMultiple(value ast.Expr) bool {
	switch value.(type) {
	case *ast.FuncCallExpr, *ast.Comma3Expr:
		return true
	}
	return false
}

// variableIn returns the name of the variable that an expression consists of, or "".
func variableIn(value ast.Expr) string {
	if variable, ok := value.(*ast.IdentExpr); ok {
		return variable.Value
	}
	return ""
}

// passesKeysTo reports whether an expression calls one of the functions with KEYS as its first argument.
func passesKeysTo(value ast.Expr, functions ...string) bool {
	call, ok := value.(*ast.FuncCallExpr)
	return ok && slices.Contains(functions, variableIn(call.Func)) && len(call.Args) > 0 && variableIn(call.Args[0]) == "KEYS"
}
