package goapi

import (
	"bytes"
	"errors"
	"fmt"
	"go/ast"
	"go/build"
	"go/importer"
	"go/parser"
	"go/token"
	"go/types"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path"
	"strings"
	"testing"
)

const module = "github.com/flotilla-kv/flotilla/"

// tree is the source of one version of the module.
type tree struct {
	files fs.FS
	// external imports the packages from outside the module.
	external      types.Importer
	fileSet       *token.FileSet
	packagesByDir map[string]*types.Package
	errs          []error
}

func newTree(files fs.FS, external types.Importer) *tree {
	return &tree{files: files, external: external, fileSet: token.NewFileSet(), packagesByDir: make(map[string]*types.Package)}
}

// load type-checks the packages that other modules can import. If it returns an error, the packages are still complete
// except for what the error names.
func load(t *testing.T, files fs.FS, external types.Importer) ([]*types.Package, error) {
	t.Helper()
	tr := newTree(files, external)
	var public []*types.Package
	for _, dir := range publicDirs(t, files) {
		pkg, err := tr.Import(module + dir)
		if err != nil {
			t.Fatal(err)
		}
		public = append(public, pkg)
	}
	return public, errors.Join(tr.errs...)
}

// Import implements types.Importer.
func (tr *tree) Import(importPath string) (*types.Package, error) {
	dir, inModule := strings.CutPrefix(importPath, module)
	if !inModule {
		return tr.external.Import(importPath)
	}
	if pkg := tr.packagesByDir[dir]; pkg != nil {
		return pkg, nil
	}
	buildPkg, err := listPackage(tr.files, dir)
	if err != nil {
		return nil, err
	}
	var files []*ast.File
	for _, name := range buildPkg.GoFiles {
		name = path.Join(dir, name)
		text, err := fs.ReadFile(tr.files, name)
		if err != nil {
			return nil, err
		}
		file, err := parser.ParseFile(tr.fileSet, name, text, parser.SkipObjectResolution)
		if err != nil {
			return nil, err
		}
		files = append(files, file)
	}
	config := types.Config{Importer: tr, IgnoreFuncBodies: true, Error: func(err error) { tr.errs = append(tr.errs, err) }}
	tr.packagesByDir[dir], _ = config.Check(importPath, tr.fileSet, files, nil)
	return tr.packagesByDir[dir], nil
}

// listPackage returns the package in a directory, with the files that are built without tags.
func listPackage(files fs.FS, dir string) (*build.Package, error) {
	context := build.Default
	context.GOROOT, context.GOPATH, context.JoinPath = "", "", path.Join
	context.IsDir = func(string) bool { return true }
	context.OpenFile = func(name string) (io.ReadCloser, error) { return files.Open(name) }
	context.ReadDir = func(dir string) (infos []fs.FileInfo, err error) {
		entries, err := fs.ReadDir(files, dir)
		for _, entry := range entries {
			if info, err := entry.Info(); err == nil && !strings.HasSuffix(entry.Name(), "_test.go") {
				infos = append(infos, info)
			}
		}
		return infos, err
	}
	return context.ImportDir(dir, 0)
}

// publicDirs returns the directories of the packages that make up the API.
func publicDirs(t *testing.T, files fs.FS) (dirs []string) {
	t.Helper()
	err := fs.WalkDir(files, ".", func(dir string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.IsDir() || dir == "." {
			return err
		}
		name := entry.Name()
		_, goModErr := fs.Stat(files, path.Join(dir, "go.mod"))
		if dir == "tests" || name == "internal" || name == "testdata" || name[0] == '.' || name[0] == '_' || goModErr == nil {
			return fs.SkipDir
		}
		pkg, err := listPackage(files, dir)
		if _, hasNoGoFiles := errors.AsType[*build.NoGoError](err); hasNoGoFiles {
			return nil
		}
		if err == nil && !pkg.IsCommand() {
			dirs = append(dirs, dir)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return dirs
}

// dependencies returns an importer for the standard and third-party packages that the source in root needs, and
// for further ones. It reads the compiler's export data, which is in the build cache if that source was built with the
// same flags.
func dependencies(t *testing.T, root string, further ...string) types.Importer {
	t.Helper()
	args := []string{"-deps", "-f", "{{if not (and .Module .Module.Main)}}{{.ImportPath}}{{end}}"}
	for _, dir := range publicDirs(t, os.DirFS(root)) {
		args = append(args, "./"+dir)
	}
	paths := strings.Fields(goList(t, root, append(args, further...)...))
	exports := make(map[string]string)
	for line := range strings.Lines(goList(t, root, append([]string{"-export", "-f", "{{.ImportPath}} {{.Export}}"}, paths...)...)) {
		importPath, file, _ := strings.Cut(strings.TrimSpace(line), " ")
		exports[importPath] = file
	}
	return importer.ForCompiler(token.NewFileSet(), "gc", func(importPath string) (io.ReadCloser, error) {
		if exports[importPath] == "" {
			return nil, fmt.Errorf("the current source does not need %s", importPath)
		}
		return os.Open(exports[importPath])
	})
}

func goList(t *testing.T, dir string, args ...string) string {
	t.Helper()
	command := exec.Command("go", append([]string{"list"}, args...)...)
	command.Dir = dir
	var errs bytes.Buffer
	command.Stderr = &errs
	out, err := command.Output()
	if err != nil {
		t.Fatalf("go list in %s: %v\n%s", dir, err, &errs)
	}
	return string(out)
}
