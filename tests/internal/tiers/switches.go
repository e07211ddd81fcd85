package tiers

import (
	"go/ast"
	"slices"
	"strings"
)

// switchFinder finds the flags without which the tests of a package skip themselves. It recognizes an if or a case
// whose condition reads a flag and whose body calls Skip, in a test or in the functions that the test uses. A skip in
// another form is noticed only when the tier runs, because tests/gate fails on a skip that it does not expect.
type switchFinder struct {
	// flags maps a variable to the flag that it holds, such as -soak.
	flags map[string]string
	// functions maps a name to its declarations. Files with different build tags can declare the same name.
	functions map[string][]*ast.FuncDecl
	// summaries caches the results of summarize.
	summaries map[string]functionSummary
}

type functionSummary struct {
	// flags lists the flags that decide about a skip in the function itself.
	flags []string
	// uses lists the package's functions that it names.
	uses []string
}

func newSwitchFinder(files []*ast.File) *switchFinder {
	f := &switchFinder{flags: make(map[string]string), functions: make(map[string][]*ast.FuncDecl), summaries: make(map[string]functionSummary)}
	for _, file := range files {
		for _, declaration := range file.Decls {
			switch d := declaration.(type) {
			case *ast.FuncDecl:
				if d.Recv == nil {
					f.functions[d.Name.Name] = append(f.functions[d.Name.Name], d)
				}
			case *ast.GenDecl:
				for _, spec := range d.Specs {
					f.addFlags(spec)
				}
			}
		}
	}
	return f
}

// addFlags records a declaration such as: soak = flag.Duration("soak", 0, "...").
func (f *switchFinder) addFlags(spec ast.Spec) {
	variables, ok := spec.(*ast.ValueSpec)
	if !ok {
		return
	}
	for i, value := range variables.Values {
		receiver, _, args := selectorCall(value)
		if receiver != "flag" || len(args) == 0 {
			continue
		}
		if name, ok := args[0].(*ast.BasicLit); ok {
			f.flags[variables.Names[i].Name] = "-" + strings.Trim(name.Value, `"`)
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

// flagsOf returns the sorted flags that a test needs.
func (f *switchFinder) flagsOf(test string) (flags []string) {
	if len(f.flags) == 0 {
		return nil
	}
	seen := map[string]bool{test: true}
	for queue := []string{test}; len(queue) > 0; queue = queue[1:] {
		summary := f.summarize(queue[0])
		flags = append(flags, summary.flags...)
		for _, name := range summary.uses {
			if !seen[name] {
				seen[name] = true
				queue = append(queue, name)
			}
		}
	}
	slices.Sort(flags)
	return slices.Compact(flags)
}

func (f *switchFinder) summarize(function string) functionSummary {
	summary, ok := f.summaries[function]
	if ok {
		return summary
	}
	for _, declaration := range f.functions[function] {
		for node := range ast.Preorder(declaration) {
			switch node := node.(type) {
			case *ast.Ident:
				if f.functions[node.Name] != nil {
					summary.uses = append(summary.uses, node.Name)
				}
			case *ast.IfStmt:
				summary.flags = append(summary.flags, f.flagsOfBranch([]ast.Expr{node.Cond}, node.Body.List)...)
			case *ast.CaseClause:
				summary.flags = append(summary.flags, f.flagsOfBranch(node.List, node.Body)...)
			}
		}
	}
	f.summaries[function] = summary
	return summary
}

// flagsOfBranch returns the flags in the conditions of a branch, if it skips the test.
func (f *switchFinder) flagsOfBranch(conditions []ast.Expr, body []ast.Stmt) (flags []string) {
	if !slices.ContainsFunc(body, isSkip) {
		return nil
	}
	for _, condition := range conditions {
		for node := range ast.Preorder(condition) {
			if variable, ok := node.(*ast.Ident); ok && f.flags[variable.Name] != "" {
				flags = append(flags, f.flags[variable.Name])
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
