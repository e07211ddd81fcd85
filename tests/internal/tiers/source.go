package tiers

import (
	"go/ast"
	"go/build"
	"go/build/constraint"
	"io"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
)

// test is a function that go test runs: a test, an example, or a fuzz target with its seeds.
type test struct {
	pkg         *pkg
	name        string
	declaration *declaration
	// constraint is the build constraint of the test's file, or nil.
	constraint constraint.Expr
	// isForLinux is false if the name of the file limits it to another system.
	isForLinux bool
	// hasWholeNodes is true if the test starts whole nodes, and isSteady if steady.txt also lists it.
	hasWholeNodes, isSteady bool
}

// pkg is a folder with Go files. All paths are relative to the repository's root.
type pkg struct {
	dir, moduleDir string
	// isConcurrent is true if the code or the tests start goroutines, so that the race detector can find something.
	isConcurrent bool
	// declarations maps each _test.go file to its declarations, and mentionedBy maps a name to those that mention it.
	declarations, mentionedBy map[string][]*declaration
	// testMain is nil if the package has no TestMain.
	testMain *declaration
}

// outputDirs lists the folders at the root that hold no source.
var outputDirs = []string{"bin", "dist", "tmp", "sim-failures"}

var testName = regexp.MustCompile(`^(Test|Fuzz|Example)($|[^a-z])`)

// outputComment matches the comment without which go test only compiles an example.
var outputComment = regexp.MustCompile(`(?i)(//|/\*)\s*(unordered )?output:`)

// findTests returns the tests in a folder and below it.
func findTests(root fs.FS, dir, moduleDir string) (tests []*test, err error) {
	entries, err := fs.ReadDir(root, dir)
	if err != nil {
		return nil, err
	}
	if _, err := fs.Stat(root, path.Join(dir, "go.mod")); err == nil {
		moduleDir = dir
	}
	p := &pkg{dir: dir, moduleDir: moduleDir, declarations: make(map[string][]*declaration), mentionedBy: make(map[string][]*declaration)}
	var ownTests []*test
	for _, entry := range entries {
		name, file := entry.Name(), path.Join(dir, entry.Name())
		var found []*test
		switch {
		case name[0] == '.', name[0] == '_', name == "testdata", name == "node_modules", slices.Contains(outputDirs, file):
		case entry.IsDir():
			found, err = findTests(root, file, moduleDir)
		case strings.HasSuffix(name, ".go"):
			found, err = p.addFile(root, file)
			ownTests = append(ownTests, found...)
		}
		if err != nil {
			return nil, err
		}
		tests = append(tests, found...)
	}
	p.markWholeNodes(ownTests)
	return tests, nil
}

// addFile reads a file of the package, and returns its tests.
func (p *pkg) addFile(root fs.FS, file string) (tests []*test, err error) {
	text, err := fs.ReadFile(root, file)
	if err != nil {
		return nil, err
	}
	p.isConcurrent = p.isConcurrent || startsGoroutines(string(text))
	if !strings.HasSuffix(file, "_test.go") {
		return nil, nil
	}
	syntax, declarations, err := parseDeclarations(file, text)
	if err != nil {
		return nil, err
	}
	p.declarations[file] = declarations
	expr, err := buildConstraint(string(text[:syntax.Package-syntax.FileStart]))
	if err != nil {
		return nil, err
	}
	isForLinux := nameAllowsLinux(path.Base(file))
	for _, d := range declarations {
		for _, name := range d.mentions {
			p.mentionedBy[name] = append(p.mentionedBy[name], d)
		}
		switch f, ok := d.syntax.(*ast.FuncDecl); {
		case !ok || f.Recv != nil || !testName.MatchString(f.Name.Name):
		case f.Name.Name == "TestMain":
			p.testMain = d
		case strings.HasPrefix(f.Name.Name, "Example") && !outputComment.MatchString(d.text):
		default:
			tests = append(tests, &test{pkg: p, name: f.Name.Name, declaration: d, constraint: expr, isForLinux: isForLinux})
		}
	}
	return tests, nil
}

// buildConstraint returns the constraint in the text above a package clause, or nil.
func buildConstraint(header string) (constraint.Expr, error) {
	for line := range strings.Lines(header) {
		if constraint.IsGoBuild(line) {
			return constraint.Parse(line)
		}
	}
	return nil, nil
}

// nameAllowsLinux reports false for a name such as disk_darwin_test.go.
func nameAllowsLinux(name string) bool {
	linux := build.Context{GOOS: "linux", GOARCH: "amd64", OpenFile: func(string) (io.ReadCloser, error) {
		return io.NopCloser(strings.NewReader("package p")), nil
	}}
	matches, _ := linux.MatchFile(".", name)
	return matches
}

// concurrentCalls lists the usual calls that start a goroutine.
var concurrentCalls = []string{".Go(", "AfterFunc(", ".Parallel(", ".RunParallel(", "httptest.New", "grpc.NewServer("}

func startsGoroutines(source string) bool {
	for line := range strings.Lines(source) {
		if strings.HasPrefix(strings.TrimLeft(line, "\t"), "go ") {
			return true
		}
	}
	return slices.ContainsFunc(concurrentCalls, func(call string) bool { return strings.Contains(source, call) })
}

// isBuiltBy reports whether a row's build includes the test.
func (t *test) isBuiltBy(r Run) bool {
	if t.constraint == nil {
		return true
	}
	return t.constraint.Eval(func(tag string) bool {
		switch tag {
		case "linux", "unix", "amd64":
			return true
		case "race", "cgo":
			return r.IsRace()
		}
		return slices.Contains(r.Tags, tag)
	})
}

// matches reports whether a pattern such as ./raft/... includes the package. As with the go command, the dots do not
// reach into other modules.
func (p *pkg) matches(pattern string) bool {
	base, isTree := strings.CutSuffix(pattern, "/...")
	base = path.Clean(base)
	if !isTree {
		return p.dir == base
	}
	return isWithin(p.dir, base) && isWithin(base, p.moduleDir)
}

func isWithin(dir, parent string) bool {
	return parent == "." || dir == parent || strings.HasPrefix(dir, parent+"/")
}
