package machine

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// freeFiles lists the files that may be tuned, because applying an entry uses nothing that they declare.
var freeFiles = []string{
	"copy_compare.go", "copy_pages.go", "count_expiring.go", "count_keys.go", "estimate.go", "etcds.go", "expected_results.go",
	"frame_read.go", "further_scan.go", "merged_check.go", "merged_scan.go", "name_reader.go", "query.go", "read_limits.go",
	"read_state.go", "selection.go", "served.go", "stored.go",
}

// frozenImports lists the names that applying an entry may use of this module's other packages, besides feature levels
// and releasedLimits. "*" stands for all names of a package.
var frozenImports = map[string]string{
	"raft":       "*", // only types of numbers, and an error
	"shardmap":   "ShardID",
	"statestore": "*",
	"keyname":    "*",
	"names":      "*", // a cache for reads, which entries only write to

	"frame":       "AnyType Append BeginAnswer Command Commands CutAnswers Delete EndAnswer Expire Get Incr KeepTTL MustSucceed NoValue Op Previous Put RefusalTracker Result",
	"largestring": "Decode Head NeedsPages New Overwrite Trim Type",
	"lockqueue":   "IsKey",
	"storedtext":  "IsAborted IsWatermark",
	"ownership":   "IsMark",
	"protocol":    "DamagedPrefix Exported Highest IsImportClient MayRenameFreeze ReadOnlyPrefix Successor Thawing",
}

// TestApplyReachesOnlyFrozenCode follows all references from the methods that apply entries. Whoever tunes what they
// reach makes the replicas of two releases diverge. The test misses a method that is called only through an interface, or
// on a value that comes from another package. It recognizes a limit by the suffix Max or Min. It reads the files on
// disk, so it does not see the bugs that tests/mutants plants.
func TestApplyReachesOnlyFrozenCode(t *testing.T) {
	src := loadSource(t)
	var reached []types.Object
	for _, name := range []string{"Apply", "Finish", "Reload"} {
		method, _, _ := types.LookupFieldOrMethod(src.pkg.Scope().Lookup("Machine").Type(), true, src.pkg, name)
		reached = append(reached, method)
	}
	for i := 0; i < len(reached); i++ {
		ast.Inspect(src.declarations[reached[i]], func(n ast.Node) bool {
			if problem := src.checkUse(n); problem != "" {
				t.Errorf("%v: applying an entry uses %s. See \"What is frozen\" in doc.go", src.positions.Position(n.Pos()), problem)
			}
			if id, ok := n.(*ast.Ident); ok {
				if used := src.info.Uses[id]; src.declarations[used] != nil && !slices.Contains(reached, used) {
					reached = append(reached, used)
				}
			}
			return true
		})
	}
	if len(reached) < 500 {
		t.Errorf("only %d declarations were reached: too few for the test to mean anything", len(reached))
	}
	for _, file := range freeFiles {
		if !slices.Contains(src.files, file) {
			t.Errorf("freeFiles names %s, which does not exist", file)
		}
	}
}

// source is the package without its tests. The types of other packages are unknown in it.
type source struct {
	files     []string
	positions *token.FileSet
	pkg       *types.Package
	info      *types.Info
	// declarations has the syntax of each function, method, constant and variable of the package.
	declarations map[types.Object]ast.Node
}

// checkUse names what a node of the syntax refers to, if that is not frozen.
func (src *source) checkUse(n ast.Node) (problem string) {
	switch n := n.(type) {
	case *ast.Ident:
		used := src.info.Uses[n]
		if src.declarations[used] == nil {
			return ""
		}
		if slices.Contains(freeFiles, src.positions.File(used.Pos()).Name()) {
			return n.Name + ", which is in one of freeFiles"
		}
		_, isConstant := used.(*types.Const)
		_, isPinned := releasedLimits[n.Name]
		isLimit := strings.HasSuffix(n.Name, "Max") || strings.HasSuffix(n.Name, "Min")
		if isConstant && isLimit && !isPinned && !slices.Contains(freeLimits, n.Name) {
			return n.Name + ", which is in neither releasedLimits nor freeLimits"
		}
	case *ast.SelectorExpr:
		qualifier, _ := n.X.(*ast.Ident)
		imported, ok := src.info.Uses[qualifier].(*types.PkgName)
		if !ok || !strings.Contains(imported.Imported().Path(), "/flotilla/") {
			return ""
		}
		pkg, name := imported.Imported().Name(), n.Sel.Name
		isLevel := pkg == "protocol" && strings.HasPrefix(name, "Level")
		_, isPinned := releasedLimits[pkg+"."+name]
		if !isLevel && !isPinned && frozenImports[pkg] != "*" && !slices.Contains(strings.Fields(frozenImports[pkg]), name) {
			return fmt.Sprintf("%s.%s, which is not in frozenImports", pkg, name)
		}
	}
	return ""
}

// emptyImporter returns packages without declarations, because loading the real ones would take seconds.
type emptyImporter struct{}

func (emptyImporter) Import(importPath string) (*types.Package, error) {
	pkg := types.NewPackage(importPath, path.Base(strings.TrimSuffix(importPath, "/v2")))
	pkg.MarkComplete()
	return pkg, nil
}

func loadSource(t *testing.T) *source {
	files, err := filepath.Glob("*.go")
	if err != nil {
		t.Fatal(err)
	}
	src := &source{
		files:        slices.DeleteFunc(files, func(file string) bool { return strings.HasSuffix(file, "_test.go") }),
		positions:    token.NewFileSet(),
		info:         &types.Info{Defs: make(map[*ast.Ident]types.Object), Uses: make(map[*ast.Ident]types.Object)},
		declarations: make(map[types.Object]ast.Node),
	}
	var trees []*ast.File
	for _, file := range src.files {
		tree, err := parser.ParseFile(src.positions, file, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		trees = append(trees, tree)
	}
	// Each imported name is an error, because the imported packages are empty.
	config := types.Config{Importer: emptyImporter{}, Error: func(error) {}}
	src.pkg, _ = config.Check("machine", src.positions, trees, src.info)
	for _, tree := range trees {
		ast.Inspect(tree, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.FuncDecl:
				src.declarations[src.info.Defs[n.Name]] = n
				return false
			case *ast.ValueSpec:
				for _, name := range n.Names {
					src.declarations[src.info.Defs[name]] = n
				}
			}
			return true
		})
	}
	return src
}
