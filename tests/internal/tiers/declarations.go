package tiers

import (
	"go/ast"
	"go/parser"
	"go/token"
	"slices"
)

// declaration is a function, variable, constant or type at the top level of a test file.
type declaration struct {
	// names lists what it declares, such as node.TestOnce. A method has the name of its type, because the syntax alone
	// does not say whose method a call means.
	names []string
	// mentions lists the names in it, in the same form. It has too many rather than too few: a local variable counts as
	// the package's declaration of the same name.
	mentions []string
	syntax   ast.Node
	// text is the source, without the comment above it.
	text string
}

// parseDeclarations parses a file, and returns its declarations.
func parseDeclarations(name string, text []byte) (file *ast.File, found []*declaration, err error) {
	file, err = parser.ParseFile(token.NewFileSet(), name, text, parser.SkipObjectResolution)
	if err != nil {
		return nil, nil, err
	}
	add := func(syntax ast.Node, names ...*ast.Ident) {
		d := &declaration{syntax: syntax, mentions: mentionsIn(file, syntax)}
		d.text = string(text[syntax.Pos()-file.FileStart : syntax.End()-file.FileStart])
		for _, name := range names {
			if name.Name != "_" {
				d.names = append(d.names, qualify(file.Name, name))
			}
		}
		found = append(found, d)
	}
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.File, *ast.GenDecl:
			return true
		case *ast.FuncDecl:
			add(node, functionOrReceiver(node))
		case *ast.TypeSpec:
			add(node, node.Name)
		case *ast.ValueSpec:
			add(node, node.Names...)
		}
		return false
	})
	return file, found, nil
}

func qualify(pkg, name *ast.Ident) string { return pkg.Name + "." + name.Name }

// functionOrReceiver returns the name of a function, or the name of a method's type.
func functionOrReceiver(f *ast.FuncDecl) *ast.Ident {
	if f.Recv.NumFields() == 0 {
		return f.Name
	}
	for node := range ast.Preorder(f.Recv.List[0].Type) {
		if name, ok := node.(*ast.Ident); ok {
			return name
		}
	}
	return f.Name
}

func mentionsIn(file *ast.File, syntax ast.Node) (names []string) {
	ast.Inspect(syntax, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.Ident:
			names = append(names, qualify(file.Name, node))
		case *ast.SelectorExpr:
			if pkg, ok := node.X.(*ast.Ident); ok {
				names = append(names, qualify(pkg, node.Sel))
			}
			names = append(names, mentionsIn(file, node.X)...)
			return false
		}
		return true
	})
	slices.Sort(names)
	return slices.Compact(names)
}

// usersOf returns the package's declarations that mention one of the names, directly or through other declarations.
// A declaration mentions its own name.
func (p *pkg) usersOf(names ...string) map[*declaration]bool {
	users := make(map[*declaration]bool)
	for queue := slices.Clone(names); len(queue) > 0; queue = queue[1:] {
		for _, d := range p.mentionedBy[queue[0]] {
			if !users[d] {
				users[d] = true
				queue = append(queue, d.names...)
			}
		}
	}
	return users
}
