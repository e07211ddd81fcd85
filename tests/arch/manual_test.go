package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"testing"
)

// qualifiedName matches code in Markdown that has the form of a method, such as `Router.start`.
var qualifiedName = regexp.MustCompile("`([A-Za-z]\\w*\\.[A-Za-z]\\w*)`")

// TestTheArchitectureNamesExistingCode checks that a reader can find each function that the pages on the source name.
func TestTheArchitectureNamesExistingCode(t *testing.T) {
	declared := map[string]bool{"KV.Batch": true, "KV.Do": true, "Request.frame": true} // These are names in kv.proto.
	eachFile(t, func(_, path string, _ []string) {
		file, err := parser.ParseFile(token.NewFileSet(), filepath.Join("../..", path), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range declaredNames(file) {
			declared[name] = true
		}
	})
	checked := 0
	for _, path := range []string{"architecture.md", "source.md", "terms.md"} {
		page, err := os.ReadFile("../../docs/internals/" + path)
		if err != nil {
			t.Fatal(err)
		}
		for _, match := range qualifiedName.FindAllStringSubmatch(string(page), -1) {
			checked++
			name := match[1]
			isFileName := slices.Contains([]string{".go", ".proto", ".md", ".tsv", ".json"}, filepath.Ext(name))
			if !declared[name] && !isFileName {
				t.Errorf("%s names %s, which is not in the source", path, name)
			}
		}
	}
	if checked < 15 {
		t.Errorf("found only %d names on the pages: the check is probably broken", checked)
	}
}

// declaredNames returns the top-level names of a file as "package.Name", and its methods and fields as "Type.Name".
func declaredNames(file *ast.File) (names []string) {
	ast.Inspect(file, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.FuncDecl:
			owner := file.Name.Name
			if node.Recv != nil {
				owner = firstIdentifier(node.Recv.List[0].Type)
			}
			names = append(names, owner+"."+node.Name.Name)
			return false
		case *ast.ValueSpec:
			for _, name := range node.Names {
				names = append(names, file.Name.Name+"."+name.Name)
			}
		case *ast.TypeSpec:
			names = append(names, file.Name.Name+"."+node.Name.Name)
			for member := range ast.Preorder(node.Type) {
				if field, ok := member.(*ast.Field); ok {
					for _, name := range field.Names {
						names = append(names, node.Name.Name+"."+name.Name)
					}
				}
			}
		}
		return true
	})
	return names
}

// firstIdentifier returns the name of a receiver's type, without a star or type parameters.
func firstIdentifier(receiver ast.Expr) string {
	for node := range ast.Preorder(receiver) {
		if identifier, ok := node.(*ast.Ident); ok {
			return identifier.Name
		}
	}
	return ""
}
