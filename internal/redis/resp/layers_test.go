package resp

import (
	"go/ast"
	goparser "go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// TestLayers checks that no file calls a function of a layer above its own. The table in doc.go defines the layers.
func TestLayers(t *testing.T) {
	doc, err := os.ReadFile("doc.go")
	if err != nil {
		t.Fatal(err)
	}
	_, table, _ := strings.Cut(string(doc), "# Where to look\n")
	table, _, _ = strings.Cut(table, "// #")
	layers := make(map[string]int)
	defaultLayer := 0
	for i, line := range strings.Split(table, "\n") {
		for _, name := range regexp.MustCompile(`[a-z]+\.go`).FindAllString(line, -1) {
			layers[name] = i
		}
		if strings.Contains(line, "all files not named here") {
			defaultLayer = i
		}
	}
	layer := func(name string) int {
		if i, ok := layers[name]; ok {
			return i
		}
		return defaultLayer
	}
	names, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	fset := token.NewFileSet()
	files := []*ast.File(nil)
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		file, err := goparser.ParseFile(fset, name, nil, 0)
		if err != nil {
			t.Fatal(err)
		}
		files = append(files, file)
	}
	uses := make(map[*ast.Ident]types.Object)
	// Ignore type errors, because the checker does not load other packages.
	config := types.Config{Error: func(error) {}}
	pkg, _ := config.Check("resp", fset, files, &types.Info{Uses: uses})
	calls := 0
	for id, object := range uses {
		callee, ok := object.(*types.Func)
		if !ok || callee.Pkg() != pkg {
			continue
		}
		calls++
		from, to := fset.Position(id.Pos()), fset.Position(callee.Pos())
		if layer(to.Filename) < layer(from.Filename) {
			t.Errorf("%s uses %s of %s, which is in a layer above", from, callee.Name(), to.Filename)
		}
	}
	if calls < 500 {
		t.Errorf("only %d calls were found, want at least 500", calls)
	}
}
