package arch

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"path"
	"regexp"
	"slices"
	"strconv"
)

// This file finds the places where code matches the text of a message. It uses only the syntax, and follows names to the
// values that they are declared with. It does not follow a value through the parameters of a function.

var (
	// searches matches the functions that look for their second argument in the first.
	searches = regexp.MustCompile(`^((strings|bytes)\.(Contains|Has(Pre|Suf)fix|(Cut|Trim)(Pre|Suf)fix|Cut|(Last)?Index|Count|Equal(Fold)?|` +
		`Split\w*|Replace(All)?)|slices\.(Contains|Index)|fmt\.Sscanf)$`)
	// compiles matches the functions whose first argument is a pattern.
	compiles = regexp.MustCompile(`^(regexp\.((Must)?Compile|Match(String)?)|strings\.NewReplacer)$`)
	// appliesPattern matches the methods of a regular expression.
	appliesPattern = regexp.MustCompile(`\.(MatchString|Find(All)?String\w*|ReplaceAllString\w*)$`)
	// buildsText matches the functions whose result has the text of their arguments.
	buildsText = regexp.MustCompile(`^(fmt\.(Sprint|Error)\w*|errors\.New|strings\.(Trim|To)\w*|string|\[\]byte|\w+Error)$`)
	// messageName matches the fields and methods that have a message.
	messageName = regexp.MustCompile(`^(Error|(Get)?(Message|Reason|WaitingFor|NotReady|(Planner)?Warnings))$`)
	// prose matches a lowercase word next to a space. Names, flags and codes such as "NOPERM " have none.
	prose = regexp.MustCompile(`[a-z]{2}[:,;]? | \(?[a-z]{2}`)
)

// sourceFile is a parsed file with its path in the repository.
type sourceFile struct {
	path string
	*ast.File
}

// textMatch is a place where code matches a message.
type textMatch struct {
	// place has the file and the name of the declaration, such as "client/grpc.go:dial".
	place string
	code  string
}

// scope resolves the names in one declaration.
type scope struct {
	// globals has the values of all package-level names, by the folder's last element and the name.
	globals map[string][]ast.Expr
	pkg     string
	locals  map[string][]ast.Expr
}

func findTextMatches(files []sourceFile) (matches []textMatch) {
	globals := make(map[string][]ast.Expr)
	for _, f := range files {
		for _, d := range f.Decls {
			if _, isGeneral := d.(*ast.GenDecl); isGeneral {
				addValues(globals, path.Base(path.Dir(f.path))+".", d)
			}
		}
	}
	for _, f := range files {
		eachDeclaration(f.File, func(name string, d ast.Node) {
			s := scope{globals, path.Base(path.Dir(f.path)), make(map[string][]ast.Expr)}
			addValues(s.locals, "", d)
			for n := range ast.Preorder(d) {
				if match := s.matchIn(n); match != nil {
					matches = append(matches, textMatch{fmt.Sprintf("%s:%s", f.path, name), types.ExprString(match)})
				}
			}
		})
	}
	return matches
}

func eachDeclaration(f *ast.File, visit func(name string, d ast.Node)) {
	ast.Inspect(f, func(n ast.Node) bool {
		switch d := n.(type) {
		case *ast.FuncDecl:
			visit(d.Name.Name, d)
		case *ast.ValueSpec:
			visit(d.Names[0].Name, d)
		default:
			return true
		}
		return false
	})
}

// addValues records the values with which the names in a part of the source are declared.
func addValues(values map[string][]ast.Expr, prefix string, root ast.Node) {
	add := func(name, value ast.Expr) {
		if id, ok := name.(*ast.Ident); ok {
			values[prefix+id.Name] = append(values[prefix+id.Name], value)
		}
	}
	for n := range ast.Preorder(root) {
		switch n := n.(type) {
		case *ast.ValueSpec:
			if n.Type != nil && types.ExprString(n.Type) != "string" {
				continue // The values of a type of its own are kinds, however they are spelled.
			}
			for i, value := range n.Values {
				add(n.Names[i], value)
			}
		case *ast.AssignStmt:
			for i, value := range n.Rhs {
				if n.Tok == token.DEFINE {
					add(n.Lhs[i], value)
				}
			}
		case *ast.RangeStmt:
			add(n.Value, n.X)
		}
	}
}

// matchIn returns the expression with which a node matches a message, or nil.
func (s scope) matchIn(n ast.Node) ast.Expr {
	hasWords := func(e ast.Expr) bool { return s.has(e, isProse, 0) }
	isMessage := func(e ast.Expr) bool { return s.has(e, namesMessage, 0) }
	equates := func(a, b ast.Expr) bool {
		if literal, ok := b.(*ast.BasicLit); ok {
			return literal.Kind == token.STRING && literal.Value != `""` && (isProse(b) || isMessage(a))
		}
		return hasWords(b) && !s.isError(b) && types.ExprString(a) != `""` && types.ExprString(a) != "nil"
	}
	switch n := n.(type) {
	case *ast.CallExpr:
		name := types.ExprString(n.Fun)
		if (searches.MatchString(name) && (isMessage(n.Args[0]) || hasWords(n.Args[1]))) ||
			(compiles.MatchString(name) && hasWords(n.Args[0])) ||
			(appliesPattern.MatchString(name) && slices.ContainsFunc(n.Args, isMessage)) {
			return n
		}
	case *ast.BinaryExpr:
		if (n.Op == token.EQL || n.Op == token.NEQ) && (equates(n.X, n.Y) || equates(n.Y, n.X)) {
			return n
		}
	case *ast.SwitchStmt:
		for _, clause := range n.Body.List {
			for _, value := range clause.(*ast.CaseClause).List {
				if n.Tag != nil && equates(n.Tag, value) {
					return value
				}
			}
		}
	}
	return nil
}

func isProse(e ast.Expr) bool {
	literal, ok := e.(*ast.BasicLit)
	if !ok {
		return false
	}
	text, _ := strconv.Unquote(literal.Value)
	return prose.MatchString(text)
}

func namesMessage(e ast.Expr) bool {
	selector, ok := e.(*ast.SelectorExpr)
	variable, _ := e.(*ast.Ident)
	return (ok && messageName.MatchString(selector.Sel.Name)) || (variable != nil && variable.Name == "message")
}

// isError reports whether an expression is the name of an error value. Comparing those does not compare texts.
func (s scope) isError(e ast.Expr) bool {
	_, isCall := e.(*ast.CallExpr)
	return !isCall && s.has(e, func(part ast.Expr) bool {
		return slices.Contains([]string{"errors.New", "fmt.Errorf"}, types.ExprString(part))
	}, 0)
}

// has reports whether the function wanted accepts any of the parts from which an expression gets its text.
func (s scope) has(e ast.Expr, wanted func(ast.Expr) bool, depth int) bool {
	const depthMax = 8 // A name may be declared in terms of another one that is spelled the same.
	var parts []ast.Expr
	switch e := e.(type) {
	case *ast.Ident:
		if parts = s.locals[e.Name]; parts == nil {
			parts, s.locals = s.globals[s.pkg+"."+e.Name], nil
		}
	case *ast.SelectorExpr:
		if e.Sel.Name == "Error" {
			parts = []ast.Expr{e.X}
		} else if pkg, ok := e.X.(*ast.Ident); ok {
			parts, s.pkg, s.locals = s.globals[pkg.Name+"."+e.Sel.Name], pkg.Name, nil
		}
	case *ast.BinaryExpr:
		if e.Op == token.ADD {
			parts = []ast.Expr{e.X, e.Y}
		}
	case *ast.CompositeLit:
		if _, isList := e.Type.(*ast.ArrayType); isList {
			parts = e.Elts
		}
	case *ast.CallExpr:
		parts = []ast.Expr{e.Fun}
		// A small function of the same package, applied in place, probably only trims its argument.
		function, isOwn := e.Fun.(*ast.Ident)
		trims := isOwn && depth == 0 && len(e.Args) == 1 && function.Name != "len"
		if trims || buildsText.MatchString(types.ExprString(e.Fun)) {
			parts = append(parts, e.Args...)
		}
	}
	return wanted(e) || (depth < depthMax && slices.ContainsFunc(parts, func(part ast.Expr) bool { return s.has(part, wanted, depth+1) }))
}
