package main

import (
	"context"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"github.com/flotilla-kv/flotilla/tests/internal/overlay"
)

// Compiling a mutant takes longer than most tests. So mutants that only change bodies of functions share one build.
// In it, such a function begins with a branch for each of its mutants:
//
//	func Sum(a, b int) int {
//		if plantedBug == "minus" { return func(a, b int) int { return a - b }(a, b) }
//		return a + b
//	}
//
// The changed body needs a function of its own. In a block, := would hide parameters and results instead of setting them.

// switchVariable is the environment variable that names the active mutant of the shared build.
const switchVariable = "MUTANT"

// switchFile is added to each package that has branches.
const switchFile = "package %s\n\nimport \"os\"\n\nvar plantedBug = os.Getenv(%q)\n"

// sharedBuild has many mutants, of which at most one is active.
type sharedBuild struct {
	// dir holds the changed files and the test binaries.
	dir     string
	overlay string
	mutants []*mutant
	// packages has the directories of the changed files.
	packages []string
}

// branch is text to insert into a file.
type branch struct {
	offset int
	text   string
}

// newSharedBuild writes the source of the shared build to dir. It leaves out the mutants that need a build of their own.
func newSharedBuild(root, dir string, mutants []*mutant) (*sharedBuild, error) {
	b := &sharedBuild{dir: dir}
	branchesByPath := make(map[string][]branch)
	for _, m := range mutants {
		if branches, ok := m.branches(root); ok {
			b.mutants = append(b.mutants, m)
			for path, fileBranches := range branches {
				branchesByPath[path] = append(branchesByPath[path], fileBranches...)
			}
		}
	}
	texts := make(map[string]string)
	for path, branches := range branchesByPath {
		s, err := readSource(path)
		if err != nil {
			return nil, err
		}
		texts[path] = s.withBranches(branches)
		b.packages = append(b.packages, filepath.Dir(path))
		texts[filepath.Join(filepath.Dir(path), "planted_bug.go")] = fmt.Sprintf(switchFile, s.pkg, switchVariable)
	}
	var err error
	b.overlay, err = overlay.Write(dir, texts)
	return b, err
}

// compile returns an error that names the mutants that do not compile. One of them would keep all mutants of the
// importing packages out of the shared build, and a full run would then take hours longer.
func (b *sharedBuild) compile(ctx context.Context, root string) error {
	if len(b.packages) == 0 {
		return nil
	}
	cmd := exec.CommandContext(ctx, "go", append([]string{"build", "-tags", "long", "-overlay", b.overlay, "-o", os.DevNull}, b.packages...)...)
	cmd.Dir = root
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("the shared build does not compile, so adapt these rows: %w\n%s", err, out)
	}
	return nil
}

// use makes a run use the shared build, with the named mutant or none.
func (b *sharedBuild) use(r testCommand, mutant string) testCommand {
	r.overlay, r.mutant, r.binary = b.overlay, mutant, filepath.Join(b.dir, filepath.FromSlash(r.pkg), "shared.test")
	return r
}

// branches returns the mutant's branches by file path. It returns false if branches cannot express the mutant, or if
// its row has an error. The function judge reports such errors.
func (m *mutant) branches(root string) (map[string][]branch, bool) {
	texts, err := m.apply(root)
	if err != nil {
		return nil, false
	}
	branches := make(map[string][]branch)
	for path, text := range texts {
		original, err := readSource(path)
		if err != nil || strings.HasSuffix(path, "_test.go") {
			return nil, false
		}
		changed, err := parseSource(text)
		if err != nil || !slices.Equal(original.outsideBodies(), changed.outsideBodies()) {
			return nil, false
		}
		for i, f := range changed.functions {
			body := original.functions[i].Body
			if changed.textOf(f.Body) == original.textOf(body) {
				continue
			}
			call, ok := changed.asCall(f)
			if !ok {
				return nil, false
			}
			// The line directives make compiler errors name the mutant.
			text := fmt.Sprintf("/*line %s:1*/ if plantedBug == %[1]q { %s }; /*line %s:%d*/",
				m.name, call, filepath.Base(path), original.file.Line(body.Lbrace))
			branches[path] = append(branches[path], branch{original.file.Offset(body.Lbrace) + 1, text})
		}
	}
	return branches, true
}

// source is a parsed file.
type source struct {
	text string
	pkg  string
	file *token.File
	// functions lists the declarations that have a body.
	functions []*ast.FuncDecl
}

func readSource(path string) (*source, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return parseSource(string(content))
}

func parseSource(text string) (*source, error) {
	set := token.NewFileSet()
	parsed, err := parser.ParseFile(set, "", text, parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	s := &source{text: text, pkg: parsed.Name.Name, file: set.File(parsed.Pos())}
	for _, d := range parsed.Decls {
		if f, isFunc := d.(*ast.FuncDecl); isFunc && f.Body != nil {
			s.functions = append(s.functions, f)
		}
	}
	return s, nil
}

// textOf returns the text of a node.
func (s *source) textOf(n ast.Node) string {
	return s.text[s.file.Offset(n.Pos()):s.file.Offset(n.End())]
}

// outsideBodies returns the texts before, between and after the bodies of functions.
func (s *source) outsideBodies() (texts []string) {
	from := 0
	for _, f := range s.functions {
		texts = append(texts, s.text[from:s.file.Offset(f.Body.Pos())])
		from = s.file.Offset(f.Body.End())
	}
	return append(texts, s.text[from:])
}

// asCall returns statements that run the body of f as a function literal and then return. It returns false if the
// literal might behave differently from f: recover depends on the call depth, and a parameter may shadow a type name.
func (s *source) asCall(f *ast.FuncDecl) (string, bool) {
	if strings.Contains(s.textOf(f.Body), "recover()") || shadowsType(f) {
		return "", false
	}
	var parameters, arguments []string
	for _, field := range fieldsOf(f.Recv, f.Type.Params) {
		for _, name := range field.Names {
			if name.Name == "_" {
				continue
			}
			parameters, arguments = append(parameters, name.Name+" "+s.textOf(field.Type)), append(arguments, name.Name)
			if _, variadic := field.Type.(*ast.Ellipsis); variadic {
				arguments[len(arguments)-1] += "..."
			}
		}
	}
	head, tail := "func("+strings.Join(parameters, ", ")+") ", s.textOf(f.Body)+"("+strings.Join(arguments, ", ")+")"
	if f.Type.Results == nil {
		return head + tail + "; return", true
	}
	return "return " + head + s.textOf(f.Type.Results) + tail, true
}

// shadowsType reports whether a name in the signature of f also occurs in one of its types.
func shadowsType(f *ast.FuncDecl) (shadows bool) {
	fields := fieldsOf(f.Recv, f.Type.Params, f.Type.Results)
	declared := make(map[string]bool)
	for _, field := range fields {
		for _, name := range field.Names {
			declared[name.Name] = true
		}
	}
	for _, field := range fields {
		for n := range ast.Preorder(field.Type) {
			name, isIdent := n.(*ast.Ident)
			if isIdent && declared[name.Name] {
				shadows = true
			}
		}
	}
	return shadows
}

func fieldsOf(lists ...*ast.FieldList) (fields []*ast.Field) {
	for _, l := range lists {
		if l != nil {
			fields = append(fields, l.List...)
		}
	}
	return fields
}

// withBranches returns the text with the branches inserted. It sorts branches in place.
func (s *source) withBranches(branches []branch) string {
	slices.SortStableFunc(branches, func(a, b branch) int { return b.offset - a.offset })
	text := s.text
	for _, b := range branches {
		text = text[:b.offset] + b.text + text[b.offset:]
	}
	return text
}
