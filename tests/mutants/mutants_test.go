package main

import (
	"bytes"
	"errors"
	"go/ast"
	"go/format"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/internal/testkit/size"
)

// root returns the module's root.
func root(t *testing.T) string {
	t.Helper()
	dir, err := moduleRoot()
	if err != nil {
		t.Fatal(err)
	}
	return dir
}

// TestEveryMutantFits checks the table without running the mutants: each text
// occurs once, the changed code parses, and each test exists. The long variant
// also finds names that a mutant leaves unused.
func TestEveryMutantFits(t *testing.T) {
	root := root(t)
	names := make(map[string]bool)
	kebab := regexp.MustCompile(`^[a-z]+(-[a-z]+)*$`)
	tests := make(map[string][]string)
	for _, m := range allMutants() {
		if names[m.name] || !kebab.MatchString(m.name) {
			t.Errorf("%q: names must be unique, in lower case with hyphens", m.name)
		}
		names[m.name] = true
		if m.breaks == "" || len(m.killers) == 0 {
			t.Errorf("%s: the row needs a rule and a test", m.name)
		}
		texts, err := m.apply(root)
		if err != nil {
			t.Error(err)
		}
		for path, text := range texts {
			if _, err := format.Source([]byte(text)); err != nil {
				t.Errorf("%s: %s: %v", m.name, path, err)
			}
			if isLongVariant := size.Choose(t, false, true); !isLongVariant {
				// Type-checking whole packages is too slow for the quick variant.
				continue
			}
			for _, compileErr := range commonCompileErrors(t, path, text) {
				t.Errorf("%s: it does not compile: %v", m.name, compileErr)
			}
		}
		for _, k := range m.killers {
			if tests[k.pkg] == nil {
				tests[k.pkg] = testsOf(t, filepath.Join(root, k.pkg))
			}
			if !slices.Contains(tests[k.pkg], k.test) {
				t.Errorf("%s: %s has no %s", m.name, k.pkg, k.test)
			}
		}
	}
}

// commonCompileErrors returns the errors about unused and undefined names if a file has the given text. These are the
// most common reasons why a mutant does not compile. Finding the other reasons would need a build of each mutant.
func commonCompileErrors(t *testing.T, path, text string) []types.Error {
	t.Helper()
	errs := nameErrors(t, path, text)
	if len(errs) == 0 {
		return nil
	}
	original, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	// Some names seem undefined only because imports are not loaded. The original file has those errors too.
	for _, known := range nameErrors(t, path, string(original)) {
		errs = slices.DeleteFunc(errs, func(e types.Error) bool { return e.Msg == known.Msg })
	}
	return errs
}

// nameErrors type-checks a package without its imports, and returns the errors about the names in one file.
func nameErrors(t *testing.T, path, text string) (errs []types.Error) {
	t.Helper()
	set := token.NewFileSet()
	paths, err := filepath.Glob(filepath.Join(filepath.Dir(path), "*.go"))
	if err != nil {
		t.Fatal(err)
	}
	files := make([]*ast.File, 0, len(paths))
	for _, filePath := range paths {
		// With a nil source, the parser reads the file from disk.
		var source any
		if filePath == path {
			source = text
		}
		parsed, err := parser.ParseFile(set, filePath, source, parser.SkipObjectResolution)
		if err != nil {
			// The caller has already reported the syntax error.
			return nil
		}
		if !strings.HasSuffix(filePath, "_test.go") {
			files = append(files, parsed)
		}
	}
	// Type-checking without an importer yields many errors. Those about unused
	// names are marked as soft.
	check := types.Config{Error: func(err error) {
		typeErr, ok := errors.AsType[types.Error](err)
		if ok && set.Position(typeErr.Pos).Filename == path && (typeErr.Soft || strings.Contains(typeErr.Msg, "undefined")) {
			errs = append(errs, typeErr)
		}
	}}
	_, _ = check.Check(files[0].Name.Name, set, files, nil)
	return errs
}

// testsOf returns the names of the tests in a directory.
func testsOf(t *testing.T, dir string) (names []string) {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(dir, "*_test.go"))
	if err != nil {
		t.Fatal(err)
	}
	for _, file := range files {
		parsed, err := parser.ParseFile(token.NewFileSet(), file, nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range parsed.Decls {
			if f, ok := d.(*ast.FuncDecl); ok && f.Recv == nil && strings.HasPrefix(f.Name.Name, "Test") {
				names = append(names, f.Name.Name)
			}
		}
	}
	return names
}

// TestSimulationColumn checks what the column of a simulation shows for each kind of output.
func TestSimulationColumn(t *testing.T) {
	for _, c := range []struct {
		column, output string
		events         []event
		want           string
	}{
		{column: "one group", want: "-", events: []event{{Action: "run", Test: "TestSimulation"}, {Action: "pass", Test: "TestSimulation"}}},
		{column: "one group", want: "17", events: []event{{Action: "run", Test: "TestSimulation"}, {Action: "fail", Test: "TestSimulation"}},
			output: "    sim_test.go:42: seed 17: durable vote: replica 2\n"},
		{column: "many groups", want: "8", events: []event{{Action: "run", Test: "TestLongSeeds"}, {Action: "fail", Test: "TestLongSeeds"}},
			output: "--- FAIL: TestLongSeeds (3.61s)\n    --- FAIL: TestLongSeeds/7 (0.06s)\n    --- FAIL: TestLongSeeds/9 (0.11s)\n"},
		{column: "cluster", want: "23", events: []event{{Action: "run", Test: "TestSeeds"}, {Action: "fail", Test: "TestSeeds"}},
			output: "    sim_test.go:42: seed 23: violation: lost write\n"},
		{column: "cluster", want: "crash", events: []event{{Action: "run", Test: "TestSeeds"}, {Action: "fail"}}, output: "panic: oh\n"},
		{column: "cluster", want: "hangs", events: []event{{Action: "run", Test: "TestSeeds"}, {Action: "fail"}}, output: "panic: test timed out after 20m0s\n"},
	} {
		i := slices.IndexFunc(simulations, func(s simulation) bool { return s.column == c.column })
		got, err := simulations[i].parseSeedCount(result{events: c.events, output: c.output})
		if err != nil || got != c.want {
			t.Errorf("column %s: parsed %q (error %v), want %q", c.column, got, err, c.want)
		}
	}
	core := mutant{changes: in("raft/log.go", "", "")}
	if !simulations[0].coversAny(core.packages()) || simulations[0].coversAny([]string{"raft/multiraft"}) {
		t.Error("the simulation of one group covers the wrong packages")
	}
}

func TestUsage(t *testing.T) {
	for _, args := range [][]string{{"-run", "("}, {"-run", "no such mutant"}, {"-nonsense"}, {"argument"}} {
		if status := runProgram(t.Context(), args, new(bytes.Buffer), new(bytes.Buffer)); status != 2 {
			t.Errorf("the arguments %q give exit status %d, want 2", args, status)
		}
	}
	var out bytes.Buffer
	if status := runProgram(t.Context(), []string{"-list", "-run", "^vote-not-durable$"}, &out, &out); status != 0 || !strings.Contains(out.String(), "TestVoteIsDurableFirst") {
		t.Errorf("-list gives exit status %d and prints %s, want 0 and the mutant's test", status, &out)
	}
}
