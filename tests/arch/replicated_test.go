package arch

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

// replicatedPackages lists the packages that decide what a log entry does. Every replica runs them independently, and all must
// get the same result, including when they replay the log.
var replicatedPackages = []string{
	"raft",
	"shardctrler/internal/topology",
	"shardkv/internal/machine",
	"shardkv/internal/leader", // not replicated, but the simulator must be able to replay it from a seed

	"shardctrler/internal/planner",   // not replicated either, but a stored decision must replay with the same result
	"raft/multiraft/internal/repair", // not replicated either, but its rules must be testable without a cluster
	"internal/partitions/plan",       // not replicated, but a model must be able to replay it from a seed
}

// trustedPackages lists impure packages of this module that replicated code may still import, each with the reason. Their
// imports are not followed.
var trustedPackages = map[string]string{
	"raft/statestore": "a state machine reads and writes its records there, and reads only what it has written while applying the log",
}

// impurePackages lists the packages that replicated code must not import, including their subpackages. Each maps to advice on
// what to do instead.
var impurePackages = map[string]string{
	"context":                    "replicated code cannot be interrupted: take a func() error that says when to stop, or return in steps",
	"net":                        "return what is to be sent, and let the package that runs the state machine send it",
	"os":                         "take the data as an argument",
	"log":                        "return an error or an event, and let the caller log it",
	"crypto/rand":                "let the leader draw the number and put it into the command",
	"hash/maphash":               "its seed differs between processes: use xxhash",
	"github.com/cockroachdb":     "go through raft/statestore",
	"google.golang.org/grpc":     "use plain structs, and translate them where requests arrive",
	"google.golang.org/protobuf": "use plain structs, and translate them where requests arrive",
	module + "api":               "use plain structs, and translate them where requests arrive: package api brings gRPC along",
	module + "raft/multiraft":    "let the package that runs the state machine implement multiraft.StateMachine",
}

// irreproducibleFunctions lists the functions whose results differ between replicas. Each maps to advice on what to do
// instead. For math/rand, see usesGlobalSource.
var irreproducibleFunctions = map[string]string{
	"time.Now":       clockAdvice,
	"time.Since":     clockAdvice,
	"time.Until":     clockAdvice,
	"time.After":     timerAdvice,
	"time.AfterFunc": timerAdvice,
	"time.NewTimer":  timerAdvice,
	"time.NewTicker": timerAdvice,
	"time.Tick":      timerAdvice,
	"time.Sleep":     timerAdvice,
}

const (
	clockAdvice = "take the time from the log entry, which the leader has stamped"
	timerAdvice = "let the package that runs the state machine wait, and apply a command when the time has come"
)

// TestReplicatedCodeIsPure checks that the code that every replica runs depends on nothing but the log.
func TestReplicatedCodeIsPure(t *testing.T) {
	for _, pkg := range replicatedPackages {
		violations, err := impurities(filepath.Join("..", ".."), pkg)
		if err != nil {
			t.Fatal(err)
		}
		for _, text := range violations {
			t.Error(text)
		}
	}
}

// TestImpuritiesAreFound checks that impurities detects each kind of violation. Otherwise TestReplicatedCodeIsPure
// could pass by mistake.
func TestImpuritiesAreFound(t *testing.T) {
	for code, want := range map[string]string{
		"import \"context\"\nvar _ context.Context":                            "imports context",
		"import \"net/http\"\nvar _ http.Header":                               "imports net/http",
		"import \"log/slog\"\nvar _ slog.Level":                                "imports log/slog",
		"import . \"time\"\nvar _ = Now()":                                     "imports time without a name",
		"import \"google.golang.org/grpc/codes\"\nvar _ codes.Code":            "imports google.golang.org/grpc/codes",
		"import \"" + module + "api/flotilla/v1\"\nvar _ = flotillav1.X":       "imports " + module + "api/flotilla/v1",
		"import \"" + module + "impure\"\nvar _ = impure.X":                    "impure/a.go:3: calls time.Now",
		"import \"time\"\nvar now = time.Now":                                  "calls time.Now",
		"import clock \"time\"\nfunc f() { <-clock.After(clock.Second) }":      "calls time.After",
		"import \"math/rand/v2\"\nvar _ = rand.IntN(3)":                        "calls rand.IntN",
		"func f() { go f() }":                                                  "starts a goroutine",
		"import \"time\"\nvar _ = time.UnixMilli(5).Sub(time.Time{})":          "",
		"import \"math/rand/v2\"\nvar _ = rand.New(rand.NewPCG(1, 2)).IntN(3)": "",
		"import \"" + module + "raft/statestore\"\nvar _ statestore.Batch":     "",
	} {
		root := t.TempDir()
		for file, text := range map[string]string{"pure/a.go": code, "impure/a.go": "import \"time\"\nvar X = time.Now()", "pure/a_test.go": "func f() { go f() }"} {
			if err := os.MkdirAll(filepath.Join(root, path.Dir(file)), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(filepath.Join(root, file), []byte("package x\n"+text), 0o644); err != nil {
				t.Fatal(err)
			}
		}
		violations, err := impurities(root, "pure")
		if err != nil {
			t.Fatal(err)
		}
		if text := strings.Join(violations, "\n"); !strings.Contains(text, want) || (want == "") != (text == "") {
			t.Errorf("in\n%s\nthe test found %q, want %q", code, text, want)
		}
	}
	if _, err := impurities(t.TempDir(), "gone"); err == nil {
		t.Error("impurities accepted a package without files, want an error")
	}
}

// impurities returns the reasons why a package's results may differ between replicas. It also checks the packages of this
// module that pkg imports, except for trustedPackages. The imports in the list allowed are accepted without a check.
func impurities(root, pkg string, allowed ...string) (violations []string, err error) {
	packages := []string{pkg}
	for i := 0; i < len(packages); i++ {
		files, err := filepath.Glob(filepath.Join(root, filepath.FromSlash(packages[i]), "*.go"))
		if err != nil {
			return nil, err
		}
		files = slices.DeleteFunc(files, func(file string) bool { return strings.HasSuffix(file, "_test.go") })
		if len(files) == 0 {
			return nil, fmt.Errorf("%s has no files: name the package where the replicated code is now", packages[i])
		}
		for _, file := range files {
			positions := token.NewFileSet()
			syntax, err := parser.ParseFile(positions, file, nil, parser.SkipObjectResolution)
			if err != nil {
				return nil, err
			}
			report := func(pos token.Pos, violation, advice string) {
				text := fmt.Sprintf("%s/%s:%d: %s", packages[i], filepath.Base(file), positions.Position(pos).Line, violation)
				if packages[i] != pkg {
					text += fmt.Sprintf(" (%s is part of %s, which imports it)", packages[i], pkg)
				}
				violations = append(violations, fmt.Sprintf("%s. Replicas must not differ: %s", text, advice))
			}
			for _, ownPkg := range checkFile(syntax, allowed, report) {
				if _, ok := trustedPackages[ownPkg]; !ok && !slices.Contains(packages, ownPkg) {
					packages = append(packages, ownPkg)
				}
			}
		}
	}
	return violations, nil
}

// checkFile reports each impurity in a file, and returns the packages of this module that the file imports.
func checkFile(file *ast.File, allowed []string, report func(pos token.Pos, violation, advice string)) (ownPackages []string) {
	names := make(map[string]string) // maps local names to import paths
	for _, spec := range file.Imports {
		imported, err := strconv.Unquote(spec.Path.Value)
		if err != nil {
			continue // the file would not compile
		}
		name := path.Base(strings.TrimSuffix(imported, "/v2"))
		if spec.Name != nil {
			name = spec.Name.Name
		}
		names[name] = imported
		if name == "." {
			report(spec.Pos(), "imports "+imported+" without a name", "name the package, so that this test sees what is called")
		}
		if slices.Contains(allowed, strings.TrimPrefix(imported, module)) {
			continue
		}
		if advice := forbiddenImport(imported); advice != "" {
			report(spec.Pos(), "imports "+imported, advice)
		} else if pkg, ok := strings.CutPrefix(imported, module); ok {
			ownPackages = append(ownPackages, pkg)
		}
	}
	ast.Inspect(file, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.GoStmt:
			report(n.Pos(), "starts a goroutine", "do the work in the caller's goroutine, or return what is to be done")
		case *ast.SelectorExpr:
			qualifier, ok := n.X.(*ast.Ident)
			if !ok {
				break
			}
			function := path.Base(strings.TrimSuffix(names[qualifier.Name], "/v2")) + "." + n.Sel.Name
			if advice := irreproducibleFunctions[function]; advice != "" {
				report(n.Pos(), "calls "+function, advice)
			}
			if strings.HasPrefix(names[qualifier.Name], "math/rand") && usesGlobalSource(n.Sel.Name) {
				report(n.Pos(), "calls "+function, "use a source with a seed that all replicas know")
			}
		}
		return true
	})
	return ownPackages
}

// forbiddenImport returns the advice for a forbidden import, or "" if the import is allowed.
func forbiddenImport(imported string) string {
	for forbidden, advice := range impurePackages {
		if imported == forbidden || strings.HasPrefix(imported, forbidden+"/") {
			return advice
		}
	}
	return ""
}

// usesGlobalSource reports whether a name in math/rand uses the global source. All names do, except for types and
// constructors.
func usesGlobalSource(name string) bool {
	return !strings.HasPrefix(name, "New") && !slices.Contains([]string{"Rand", "Source", "Source64", "PCG", "ChaCha8", "Zipf"}, name)
}
