package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/flotilla-kv/flotilla/tests/internal/tiers"
)

// TestEveryTestBelongsToATier checks that make test, the gate or a part of make ci runs each test of each Go module, at
// least at its small size. A test that nothing runs stops working without anybody noticing.
func TestEveryTestBelongsToATier(t *testing.T) {
	plan, err := tiers.Load(os.DirFS("../.."))
	if err != nil {
		t.Fatal(err)
	}
	const runByTestLibraries = "tests/process/libraries/golang" // These tests need the cluster that TestLibraries starts.
	for _, problem := range plan.Problems(runByTestLibraries) {
		t.Errorf("tests/runs.tsv: %s", problem)
	}
}

// TestMakeHelpFitsOnOneScreen counts the lines that "make help" prints: one for each target with a description.
func TestMakeHelpFitsOnOneScreen(t *testing.T) {
	const linesMax, widthMax = 24, 100
	const nameWidth = 13
	makefile, err := os.ReadFile("../../Makefile")
	if err != nil {
		t.Fatal(err)
	}
	targets := regexp.MustCompile(`(?m)^[a-z-]+:.*## (.*)$`).FindAllStringSubmatch(string(makefile), -1)
	if len(targets) == 0 || len(targets) > linesMax {
		t.Errorf("make help has %d lines, want 1 to %d. A long run belongs in tests/runs.tsv", len(targets), linesMax)
	}
	for _, target := range targets {
		if description := target[1]; nameWidth+len(description) > widthMax {
			t.Errorf("this line of make help has more than %d columns: %s", widthMax, description)
		}
	}
}

// TestTheTagLongGoesWithTheName checks that a test is named TestLong... if and only if its file has the build tag "long".
// The rows with that tag select tests by that name. A TestLong... in another file would run at its long size in
// "make test".
func TestTheTagLongGoesWithTheName(t *testing.T) {
	constraint := regexp.MustCompile(`(?m)^//go:build (.*)$`)
	processTags := regexp.MustCompile(`\b(process|chaos|browser)\b`)
	eachFile(t, func(_, file string, _ []string) {
		if !strings.HasSuffix(file, "_test.go") {
			return
		}
		text, err := os.ReadFile(filepath.Join("../..", file))
		if err != nil {
			t.Fatal(err)
		}
		tags := ""
		if match := constraint.FindSubmatch(text); match != nil {
			tags = string(match[1])
		}
		if processTags.MatchString(tags) {
			return // the rows with these tags do not select by name
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), file, text, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range parsed.Decls {
			f, ok := d.(*ast.FuncDecl)
			if !ok || f.Recv != nil || !strings.HasPrefix(f.Name.Name, "Test") {
				continue
			}
			if name := f.Name.Name; strings.HasPrefix(name, "TestLong") != (tags == "long") {
				t.Errorf("%s: %s: a test is named TestLong... if and only if its file has //go:build long", file, name)
			}
		}
	})
}
