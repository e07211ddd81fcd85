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

// TestTheTagLongGoesWithTheName: "make long" runs the tests named TestLong... of the packages that have
// files with the tag long. Any other test in such a file would never run, and a TestLong... elsewhere
// would have its long size in "make test".
func TestTheTagLongGoesWithTheName(t *testing.T) {
	constraint := regexp.MustCompile(`(?m)^//go:build (.*)$`)
	ofProcesses := regexp.MustCompile(`\b(process|chaos|browser)\b`)
	eachFile(t, func(_, file string, _ []string) {
		if !strings.HasSuffix(file, "_test.go") {
			return
		}
		text, err := os.ReadFile(filepath.Join("../..", file))
		if err != nil {
			t.Fatal(err)
		}
		tags := ""
		if found := constraint.FindSubmatch(text); found != nil {
			tags = string(found[1])
		}
		if ofProcesses.MatchString(tags) {
			return // their targets select by tag alone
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
