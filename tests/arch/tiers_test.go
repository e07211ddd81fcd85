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
)

// TestTheTagLongGoesWithTheName checks that a test is named TestLong... if and only if its file has the build tag "long".
// "make long" selects tests by that name, so any other test in such a file would never run. A TestLong... in another
// file would run at its long size in "make test".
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
			return // the make targets for these tags do not select by name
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
