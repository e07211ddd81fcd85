package tiers

import (
	"go/ast"
	"maps"
	"slices"
	"strings"
)

// switches returns, for the package's tests, the sorted flags without which they skip themselves. It recognizes an if or
// a case whose condition reads a flag and whose body calls Skip, in a test or in what the test uses. A skip in another
// form is noticed only when the tier runs, because tests/gate fails on a skip that it does not expect.
func (p *pkg) switches() map[*declaration][]string {
	all := slices.Concat(slices.Collect(maps.Values(p.declarations))...)
	variables := make(flagVariables)
	for _, d := range all {
		variables.add(d.syntax)
	}
	skippers := make(map[string][]string)
	for _, d := range all {
		for _, flag := range variables.flagsOfSkips(d.syntax) {
			skippers[flag] = append(skippers[flag], d.names...)
		}
	}
	flags := make(map[*declaration][]string)
	for _, flag := range slices.Sorted(maps.Keys(skippers)) {
		for d := range p.usersOf(skippers[flag]...) {
			flags[d] = append(flags[d], flag)
		}
	}
	return flags
}

// flagVariables maps a variable to the flag that it holds, such as -soak.
type flagVariables map[string]string

// add records a declaration such as: soak = flag.Duration("soak", 0, "...").
func (f flagVariables) add(syntax ast.Node) {
	variables, ok := syntax.(*ast.ValueSpec)
	if !ok {
		return
	}
	for i, value := range variables.Values {
		receiver, _, args := selectorCall(value)
		if receiver != "flag" || len(args) == 0 {
			continue
		}
		if name, ok := args[0].(*ast.BasicLit); ok {
			f[variables.Names[i].Name] = "-" + strings.Trim(name.Value, `"`)
		}
	}
}

// selectorCall returns the parts of a call such as t.Skip("why"). They are empty for any other node.
func selectorCall(node ast.Node) (receiver, method string, args []ast.Expr) {
	call, ok := node.(*ast.CallExpr)
	if !ok {
		return "", "", nil
	}
	selector, ok := call.Fun.(*ast.SelectorExpr)
	if !ok {
		return "", "", nil
	}
	if identifier, ok := selector.X.(*ast.Ident); ok {
		receiver = identifier.Name
	}
	return receiver, selector.Sel.Name, call.Args
}

// flagsOfSkips returns the flags that decide about a skip in a declaration itself.
func (f flagVariables) flagsOfSkips(syntax ast.Node) (flags []string) {
	for node := range ast.Preorder(syntax) {
		switch node := node.(type) {
		case *ast.IfStmt:
			flags = append(flags, f.flagsOfBranch([]ast.Expr{node.Cond}, node.Body.List)...)
		case *ast.CaseClause:
			flags = append(flags, f.flagsOfBranch(node.List, node.Body)...)
		}
	}
	return flags
}

// flagsOfBranch returns the flags in the conditions of a branch, if it skips the test.
func (f flagVariables) flagsOfBranch(conditions []ast.Expr, body []ast.Stmt) (flags []string) {
	if !slices.ContainsFunc(body, isSkip) {
		return nil
	}
	for _, condition := range conditions {
		for node := range ast.Preorder(condition) {
			if variable, ok := node.(*ast.Ident); ok && f[variable.Name] != "" {
				flags = append(flags, f[variable.Name])
			}
		}
	}
	return flags
}

func isSkip(statement ast.Stmt) bool {
	expression, ok := statement.(*ast.ExprStmt)
	if !ok {
		return false
	}
	_, method, _ := selectorCall(expression.X)
	return slices.Contains([]string{"Skip", "Skipf", "SkipNow"}, method)
}
