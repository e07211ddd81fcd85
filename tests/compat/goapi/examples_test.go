package goapi

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/flotilla-kv/flotilla/tests/internal/releases"
)

// exampleFiles match the programs that a release shows to users. The files of one directory form one package.
var exampleFiles = []string{
	"examples/*/main.go", "client/example*_test.go", "client/*/example*_test.go", "raft/*/example*_test.go",
	"node/flotillatest/user_test.go",
}

// helperFile declares what the examples of package client take from another test file.
const helperFile = "package client_test\nfunc must[T any](v T, _ error) T { return v }"

// fragmentFile completes a block of the manual that no example contains. It declares the names that such blocks take
// from their context.
const fragmentFile = `package manual

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"testing"

	"google.golang.org/grpc/credentials"

	"github.com/flotilla-kv/flotilla/client"
	"github.com/flotilla-kv/flotilla/node/flotillatest"
)

var (
	ctx         context.Context
	t           *testing.T
	c           *client.Client
	err         error
	servers     []string
	password    string
	certificate tls.Certificate
	roots       *x509.CertPool
)

func _() error {
//line /%s:%d
%s
	return nil
}
`

// TestReleasedExamples checks that the examples of the latest release, and the Go code of its manual, compile against the
// current source.
func TestReleasedExamples(t *testing.T) {
	root, latest := releases.Root(t), releases.Latest()
	fileSet := token.NewFileSet()
	programs := readPrograms(t, fileSet, os.DirFS(latest.Source(t)))
	for _, want := range []string{"examples/hello", "client/partition", "raft/rsm"} {
		if programs[want] == nil {
			t.Fatalf("release %s has no example in %s", latest.Version, want)
		}
	}
	current := newTree(os.DirFS(root), dependencies(t, root, externalImports(programs)...))
	for _, err := range checkPrograms(fileSet, programs, current) {
		t.Errorf("%v (in release %s)", err, latest.Version)
	}
}

func TestBrokenExamplesAreFound(t *testing.T) {
	fileSet := token.NewFileSet()
	programs := readPrograms(t, fileSet, fstest.MapFS{
		"examples/a/main.go": {Data: []byte("package main\nimport \"" + module + "client\"\nfunc main() {\n\tclient.Gone()\n}\n")},
		"README.md":          {Data: []byte("```go\nclient.Gone()\n```\n")},
		"docs/client.md":     {Data: []byte("# A\n```go\nunused := 1\nc.Lost()\n```\n")},
	})
	root := releases.Root(t)
	got := fmt.Sprint(checkPrograms(fileSet, programs, newTree(os.DirFS(root), dependencies(t, root))))
	if !strings.Contains(got, "main.go:4") || !strings.Contains(got, "docs/client.md:4") || strings.Count(got, "undefined") != 2 {
		t.Errorf("got %s, want one error in the example and one in docs/client.md", got)
	}
}

// readPrograms parses the examples of a release, by directory. Each block of Go code in its manual that quotes no example
// becomes a program of its own.
func readPrograms(t *testing.T, fileSet *token.FileSet, release fs.FS) map[string][]*ast.File {
	t.Helper()
	programs := make(map[string][]*ast.File)
	add := func(program, name, source string) {
		file, err := parser.ParseFile(fileSet, name, source, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		programs[program] = append(programs[program], file)
	}
	unindent := strings.NewReplacer("\t", "").Replace
	add("client", "client/main_test.go", helperFile)
	var examples string
	for name, source := range readFiles(t, release, exampleFiles...) {
		add(path.Dir(name), name, source)
		examples += unindent(source)
	}
	for name, page := range readFiles(t, release, "README.md", "docs/*.md", "docs/reference/*.md", "docs/runbooks/*.md") {
		line := 1
		for i, text := range strings.Split(page, "```go\n") {
			if code, _, _ := strings.Cut(text, "```"); i > 0 && !strings.Contains(examples, unindent(code)) {
				add(fmt.Sprint(name, ":", line), name, fmt.Sprintf(fragmentFile, name, line, code))
			}
			line += strings.Count(text, "\n") + 1
		}
	}
	return programs
}

func readFiles(t *testing.T, files fs.FS, patterns ...string) map[string]string {
	t.Helper()
	texts := make(map[string]string)
	for _, pattern := range patterns {
		names, err := fs.Glob(files, pattern)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			text, err := fs.ReadFile(files, name)
			if err != nil {
				t.Fatal(err)
			}
			texts[name] = string(text)
		}
	}
	return texts
}

// externalImports returns what the programs import from outside the module.
func externalImports(programs map[string][]*ast.File) (paths []string) {
	for _, file := range slices.Concat(slices.Collect(maps.Values(programs))...) {
		for _, spec := range file.Imports {
			if importPath := strings.Trim(spec.Path.Value, `"`); !strings.HasPrefix(importPath, module) {
				paths = append(paths, importPath)
			}
		}
	}
	return paths
}

// checkPrograms returns the type errors of the programs. It ignores unused names, which fragments have.
func checkPrograms(fileSet *token.FileSet, programs map[string][]*ast.File, current types.Importer) (errs []error) {
	config := types.Config{Importer: current, Error: func(err error) {
		if e := err.(types.Error); !e.Soft || !strings.Contains(e.Msg, "and not used") {
			errs = append(errs, err)
		}
	}}
	for _, name := range slices.Sorted(maps.Keys(programs)) {
		_, _ = config.Check("example.com/"+name, fileSet, programs[name], nil) // config.Error gets all errors.
	}
	return errs
}
