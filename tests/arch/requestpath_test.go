package arch

import (
	"go/ast"
	"go/parser"
	"go/token"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// deciders are the packages that decide how requests travel from a client to a group. Seeded tests replay them.
var deciders = []string{"internal/redis/resp/internal/pipeline", "internal/routing", "internal/routing/internal/bundle"}

// messagePackages define and encode the messages that the deciders handle. Some of them import gRPC, which the
// deciders do not call.
var messagePackages = []string{"api/flotilla/v1", "internal/protocol/refusals", "internal/protocol/wire", "google.golang.org/protobuf/proto"}

// TestDecidersArePure applies the rules for replicated code to the deciders, except that they may use messages. They
// must not have locks either, because their callers serialize all steps.
func TestDecidersArePure(t *testing.T) {
	for _, pkg := range deciders {
		violations, err := impurities(filepath.Join("..", ".."), pkg, messagePackages...)
		if err != nil {
			t.Fatal(err)
		}
		for _, text := range violations {
			t.Error(text)
		}
	}
	eachFile(t, func(pkg, file string, imports []string) {
		importsSync := slices.Contains(imports, "sync") || slices.Contains(imports, "sync/atomic")
		if importsSync && slices.Contains(deciders, pkg) && !strings.HasSuffix(file, "_test.go") {
			t.Errorf("%s imports sync: leave locking to the caller", file)
		}
	})
}

// TestDecidersHaveNarrowStructs limits the number of fields in a struct. A struct with more usually has several roles.
func TestDecidersHaveNarrowStructs(t *testing.T) {
	const fieldsMax = 20
	eachFile(t, func(pkg, file string, _ []string) {
		if !slices.Contains(deciders, pkg) || strings.HasSuffix(file, "_test.go") {
			return
		}
		positions := token.NewFileSet()
		syntax, err := parser.ParseFile(positions, filepath.Join("..", "..", file), nil, parser.SkipObjectResolution)
		if err != nil {
			t.Fatal(err)
		}
		for n := range ast.Preorder(syntax) {
			if s, ok := n.(*ast.StructType); ok && s.Fields.NumFields() > fieldsMax {
				t.Errorf("%s:%d: the struct has %d fields, want at most %d", file, positions.Position(s.Pos()).Line, s.Fields.NumFields(), fieldsMax)
			}
		}
	})
}
